//! Converts queues, exchanges and bindings with the code that the AMQP listener uses for declarations.

use std::collections::BTreeSet;
use std::error::Error;

use mortarmq_admin_api::{self as api, ExchangeType, HeaderMatch};
use mortarmq_amqp::Vhost;
use mortarmq_amqp::topology::{
    Arguments, STANDARD_EXCHANGES, header_match, new_exchange, queue_settings, standard_exchange_type,
};
use mortarmq_server::{Scope, SettingsPatch, check_binding, name_key};
use serde::Deserialize as _;
use serde_json::Value;

use super::definitions::{ApplyTo, Binding, Definitions, DestinationType, Object, Policy, Table, UNDEFINED};
use super::policies::{Policies, Target};
use super::{OPERATOR_POLICY, Report, subject};
use crate::commands::topology::exchanges::{Exchange, FileBinding};
use crate::commands::topology::model::{Settings, Topic, Topology};

/// Converts what it can, and reports the rest.
pub(super) fn topology(file: &Definitions, ignored_arguments: &[String], report: &mut Report) -> Topology {
    let policies = [file.policies.clone(), operator_policies(file, report)].map(|list| Policies::new(list, report));
    if !policies.iter().all(Policies::is_empty) {
        report.warn("policies became settings of today's queues and exchanges, and will not cover future ones");
    }

    let topology = Topology::default();
    let mut converter = Converter { file, ignored_arguments, policies, topology, name_keys: BTreeSet::new(), report };
    for queue in &file.queues {
        if let Err(cause) = converter.add_queue(queue) {
            converter.report.unsupported(&subject("queue", &queue.name, queue.vhost.as_deref()), cause);
        }
    }

    // RabbitMQ creates the others by itself.
    for exchange in file.exchanges.iter().filter(|exchange| !is_built_in(&exchange.name)) {
        if let Err(cause) = converter.add_exchange(exchange) {
            converter.report.unsupported(&subject("exchange", &exchange.name, exchange.vhost.as_deref()), cause);
        }
    }

    for vhost in file.policies.iter().map(|policy| policy.vhost.as_deref()).collect::<BTreeSet<_>>() {
        for (name, _) in STANDARD_EXCHANGES {
            if let Err(cause) = converter.add_if_policy_applies(vhost, name) {
                converter.report.unsupported(&subject("exchange", name, vhost), cause);
            }
        }
    }

    for binding in &file.bindings {
        if let Err(cause) = converter.add_binding(binding) {
            let kind = format!("the binding from {:?} to", binding.source);
            converter.report.unsupported(&subject(&kind, &binding.destination, binding.vhost.as_deref()), cause);
        }
    }
    converter.topology
}

/// The error is the reason that an object is left out.
type Converted<T> = Result<T, Box<dyn Error>>;

struct Converter<'a> {
    file: &'a Definitions,
    ignored_arguments: &'a [String],
    policies: [Policies; 2],
    topology: Topology,
    /// The names of the topics so far.
    name_keys: BTreeSet<String>,
    report: &'a mut Report,
}

impl Converter<'_> {
    fn add_queue(&mut self, queue: &Object) -> Converted<()> {
        if queue.name.starts_with(GENERATED) {
            self.report.warn(format!("the temporary queues {GENERATED}* and their bindings are left out"));
            return Ok(());
        }
        if queue.name.is_empty() {
            return Err("it has no name".into());
        }
        if queue.arguments.contains_key("x-consumer-timeout") {
            return Err("no setting holds x-consumer-timeout; let its program declare the queue".into());
        }

        let vhost = parse_vhost(queue.vhost.as_deref())?;
        let arguments = self.queue_arguments(queue)?;
        let mut settings = queue_settings(&vhost, queue.auto_delete, &arguments, self.ignored_arguments)?;
        SettingsPatch::from_json(&settings, Scope::Topic)?;

        let name = vhost.qualify(&queue.name);
        if !self.name_keys.insert(name_key(&name)) {
            return Err("another queue has the same name, or one that differs only in case".into());
        }

        let preset = settings.remove("preset").and_then(|preset| preset.as_str().map(str::to_owned));
        let groups = [("default".to_owned(), Settings::new())].into();
        self.topology.topics.insert(name, Topic { preset, settings, groups, ..Topic::default() });
        Ok(())
    }

    /// The arguments with which a client would declare an equivalent queue on a broker without policies.
    fn queue_arguments(&mut self, queue: &Object) -> Converted<Arguments> {
        let vhost = self.file.vhosts.iter().find(|vhost| Some(&vhost.name) == queue.vhost.as_ref());
        let declared = queue.arguments.get("x-queue-type").and_then(Value::as_str).filter(|kind| *kind != UNDEFINED);
        let kind = declared.or(queue.kind.as_deref()).or_else(|| vhost?.default_queue_type()).unwrap_or("classic");

        let selection = if kind == "quorum" { ApplyTo::QuorumQueues } else { ApplyTo::ClassicQueues };
        let mut arguments = self.with_policies(queue, selection)?;
        arguments.insert("x-queue-type".to_owned(), kind.into());

        // A policy may set the key alone, which then has no effect.
        if !arguments.contains_key("x-dead-letter-exchange") {
            arguments.remove("x-dead-letter-routing-key");
        }
        Ok(Arguments(arguments))
    }

    fn add_exchange(&mut self, object: &Object) -> Converted<()> {
        let vhost = parse_vhost(object.vhost.as_deref())?;
        let kind = object.kind.as_deref().ok_or("it has no type")?;
        let arguments = Arguments(self.with_policies(object, ApplyTo::Exchanges)?);
        let Object { name, auto_delete, internal, .. } = object;
        let request = new_exchange(&vhost, name, kind, *auto_delete, *internal, &arguments, self.ignored_arguments)?;

        let name = request.name.clone();
        if self.topology.exchanges.contains_key(&name) {
            return Err("another exchange has the same name".into());
        }

        let exchange = Exchange::new(request);
        exchange.check(&name)?;
        self.topology.exchanges.insert(name, exchange);
        Ok(())
    }

    /// A policy can give an alternate to a standard exchange that no binding names.
    fn add_if_policy_applies(&mut self, vhost: Option<&str>, name: &str) -> Converted<()> {
        let exchange = Object { vhost: vhost.map(str::to_owned), name: name.to_owned(), ..Object::default() };
        if !self.with_policies(&exchange, ApplyTo::Exchanges)?.is_empty() {
            self.find_exchange(vhost, name)?;
        }
        Ok(())
    }

    fn add_binding(&mut self, binding: &Binding) -> Converted<()> {
        if binding.source.is_empty() || binding.destination.starts_with(GENERATED) {
            return Ok(());
        }

        let vhost = binding.vhost.as_deref();
        let source = self.find_exchange(vhost, &binding.source)?;
        let mut converted = api::Binding { key: binding.routing_key.clone(), ..api::Binding::default() };
        match binding.destination_type {
            DestinationType::Queue => converted.topic = Some(parse_vhost(vhost)?.qualify(&binding.destination)),
            DestinationType::Exchange => converted.exchange = Some(self.find_exchange(vhost, &binding.destination)?),
        }

        if !self.topology.has_destination(&converted) {
            return Err("its queue was not converted".into());
        }
        if converted.exchange.as_ref().is_some_and(|name| self.topology.exchanges[name].delay_header.is_some()) {
            return Err("a delayed exchange cannot be the destination of a binding".into());
        }

        if self.topology.exchanges[&source].kind == ExchangeType::Headers {
            converted.matching = Some(self.condition(binding)?).filter(|matching| *matching != HeaderMatch::default());
        }
        check_binding(&source, converted.clone()).map_err(|failure| failure.message)?;
        self.topology.exchanges.get_mut(&source).expect("found above").bindings.insert(FileBinding(converted));
        Ok(())
    }

    fn condition(&mut self, binding: &Binding) -> Converted<HeaderMatch> {
        let mut arguments = binding.arguments.clone();
        for (name, value) in arguments.iter_mut().filter(|(_, value)| **value == UNDEFINED) {
            let subject = subject("exchange", &binding.source, binding.vhost.as_deref());
            self.report.warn(format!("{subject}: the value {value} of header {name:?} is taken to mean any value"));
            *value = Value::Null;
        }
        Ok(header_match(&Arguments(arguments))?)
    }

    /// Returns an exchange's name in the topology. A standard exchange is added on first use.
    fn find_exchange(&mut self, vhost: Option<&str>, name: &str) -> Converted<String> {
        let stored = parse_vhost(vhost)?.qualify(name);
        if self.topology.exchanges.contains_key(&stored) {
            return Ok(stored);
        }

        let Some(kind) = standard_exchange_type(name) else {
            let hint = "`rabbitmqctl export_definitions` omits internal exchanges";
            return Err(format!("exchange {name:?} was not converted, or is not in the file ({hint})").into());
        };
        let vhost = vhost.map(str::to_owned);
        self.add_exchange(&Object { vhost, name: name.to_owned(), kind: Some(kind.to_string()), ..Object::default() })?;
        Ok(stored)
    }

    fn with_policies(&mut self, object: &Object, kind: ApplyTo) -> Converted<Table> {
        let target = Target { vhost: object.vhost.as_deref(), name: &object.name, kind };
        let mut arguments = object.arguments.clone();
        for policies in &self.policies {
            policies.fold(&target, &mut arguments, self.report)?;
        }
        Ok(arguments)
    }
}

fn operator_policies(file: &Definitions, report: &mut Report) -> Vec<Policy> {
    let mut policies = Vec::new();
    for parameter in file.parameters.iter().filter(|parameter| parameter.component == OPERATOR_POLICY) {
        match Policy::deserialize(&parameter.value) {
            Ok(policy) => {
                policies.push(Policy { vhost: parameter.vhost.clone(), name: parameter.name.clone(), ..policy })
            }
            Err(error) => report.unsupported(&subject("policy", &parameter.name, parameter.vhost.as_deref()), error),
        }
    }
    policies
}

fn parse_vhost(name: Option<&str>) -> Converted<Vhost> {
    Ok(Vhost::new(name.unwrap_or("/"))?)
}

fn is_built_in(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.rabbitmq.") || standard_exchange_type(exchange).is_some()
}

/// The start of the names that RabbitMQ generates. No client would ever consume from or delete such a queue here.
const GENERATED: &str = "amq.gen-";
