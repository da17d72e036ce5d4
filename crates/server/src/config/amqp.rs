//! The settings of the AMQP listener, and of RabbitMQ's management API.

use super::Config;

impl Config {
    /// Turns AMQP on at its standard port. The node starts even if the port is in use.
    pub fn offer_amqp(&mut self) {
        self.listen_amqp = Some(self.offered_address(AMQP_PORT));
        self.is_listen_amqp_set = false;
    }

    /// Turns RabbitMQ's management API on in the same way, unless AMQP is off.
    pub fn offer_management(&mut self) {
        self.listen_management = self.listen_amqp.map(|_| self.offered_address(MANAGEMENT_PORT));
        self.is_listen_management_set = false;
    }
}

/// Parses a list of argument names. Only those that start with `x-` are ever refused.
pub(super) fn read_arguments(text: &str) -> Option<Vec<String>> {
    let names: Vec<String> = serde_json::from_str(text).ok()?;
    names.iter().all(|name| name.starts_with("x-")).then_some(names)
}

/// The port that an `amqp://` URL implies.
pub const AMQP_PORT: u16 = 5672;
/// The port at which RabbitMQ's tools look for its management API.
pub const MANAGEMENT_PORT: u16 = 15672;
