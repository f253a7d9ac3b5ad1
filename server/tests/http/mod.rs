//! The HTTP APIs on the client port.

mod browser;
mod console;
mod pages;
mod v3;
