//! Sockets. Code that accepts connections, reads frames, and keeps requests and responses in order
//! belongs here. It passes each frame to the tower stack without decoding its body.

mod authenticator;
pub mod connection;
pub mod frame;
pub mod order;
pub(crate) mod peer;
mod receive_buffer;
pub mod server;
