//! The settings of the AMQP listener.

use super::Config;

impl Config {
    /// Turns AMQP on at its standard port. The node starts even if the port is in use.
    pub fn offer_amqp(&mut self) {
        self.listen_amqp = Some(self.offered_address(AMQP_PORT));
        self.is_listen_amqp_set = false;
    }
}

/// Parses a list of argument names. Only those that start with `x-` are ever refused.
pub(super) fn read_arguments(text: &str) -> Option<Vec<String>> {
    let names: Vec<String> = serde_json::from_str(text).ok()?;
    names.iter().all(|name| name.starts_with("x-")).then_some(names)
}

/// The port that an `amqp://` URL implies.
pub const AMQP_PORT: u16 = 5672;
