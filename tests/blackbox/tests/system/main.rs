//! The built command, its packaging and the repository itself, tested from outside.

mod command;
mod config_files;
mod containers;
mod differential;
mod first_hour;
mod install;
mod kit_on_kafka;
mod manual;
mod moves;
mod released_data;
mod schemas;
mod servers;
mod service_files;
mod space;
mod tables;
mod tidy;
mod tutorials;
