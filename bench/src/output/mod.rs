//! The results of a command: their statistics, tables, plots and files.

pub(crate) mod costs;
pub(crate) mod figures;
pub(crate) mod origin;
pub(crate) mod results;
pub(crate) mod statistics;
pub(crate) mod summary;
pub(crate) mod table;
pub(crate) mod yardstick;
