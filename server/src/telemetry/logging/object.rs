//! JSON objects whose fields keep their order, for logs and for replies in etcd's form.

use std::fmt::{self, Display, Write};

use serde_json::Value;

/// The fields of an object, each after a comma.
#[derive(Default)]
pub(crate) struct JsonObject(String);

impl JsonObject {
    /// Returns an object with its first field.
    pub(crate) fn of(name: &str, value: impl Into<Value>) -> Self {
        Self::default().with(name, value)
    }

    /// Adds a field, unless its value is `None`.
    pub(crate) fn with(self, name: &str, value: impl Into<Value>) -> Self {
        match value.into() {
            Value::Null => self,
            value => self.with_json(name, &value),
        }
    }

    /// Adds a field whose value is JSON already. The name must need no escapes.
    pub(crate) fn with_json(mut self, name: &str, json: &dyn Display) -> Self {
        // Writing to a string cannot fail.
        let _ = write!(self.0, ",\"{name}\":{json}");
        self
    }

    /// Adds a list of objects, unless it is empty.
    pub(crate) fn with_list(self, name: &str, items: impl Iterator<Item = Self>) -> Self {
        match &*Vec::from_iter(items.map(|item| item.to_string())).join(",") {
            "" => self,
            items => self.with_json(name, &format_args!("[{items}]")),
        }
    }
}

impl Display for JsonObject {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{{{}}}", self.0.trim_start_matches(','))
    }
}
