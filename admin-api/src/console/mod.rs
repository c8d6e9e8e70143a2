//! What people see in a browser. Pages belong here; they show only what the API returns.

pub(crate) mod page;
