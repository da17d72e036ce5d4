//! `AddPermission` and `RemovePermission`. They edit the attribute `Policy`, which is stored but never enforced.

use serde_json::{Map, Value, json};

use crate::error::Error;
use crate::names::is_label;
use crate::queue::attributes::Name;
use crate::queue::changes::TEXT_BYTES_MAX;
use crate::queue::edit;
use crate::request::Request;
use crate::text::quoted;

pub(super) async fn add(request: &Request<'_>) -> Result<(), Error> {
    let (name, label) = (request.queue_name()?, request.input.required("Label")?);
    if !is_label(label) {
        return Err(Error::invalid("Label must have 1 to 80 characters of A-Z a-z 0-9 _ -"));
    }
    if let Some(action) = request.input.texts("Actions")?.into_iter().find(|action| OWNER_ONLY.contains(action)) {
        return Err(Error::invalid(format!("only a queue's owner may call {action}, so no permission can include it")));
    }

    let statement = json!({
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": one_or_many(request, "AWSAccountIds", |id| format!("arn:aws:iam::{id}:root"))?},
        "Action": one_or_many(request, "Actions", |action| format!("SQS:{action}"))?,
        "Resource": request.api.arn(name),
    });
    edit_statements(request, name, |statements| {
        if statements.iter().any(|statement| statement["Sid"] == label) {
            return Err(Error::invalid(format!("a permission with the label {label} already exists")));
        }
        statements.push(statement.clone());
        Ok(())
    })
    .await
}

pub(super) async fn remove(request: &Request<'_>) -> Result<(), Error> {
    let (name, label) = (request.queue_name()?, request.input.required("Label")?);
    edit_statements(request, name, |statements| {
        let index = statements.iter().position(|statement| statement["Sid"] == label);
        statements
            .remove(index.ok_or_else(|| Error::invalid(format!("no permission has the label {}", quoted(label))))?);
        Ok(())
    })
    .await
}

/// Reads a list of names as a policy holds it: a single one as a string, and several as a list.
fn one_or_many(request: &Request<'_>, parameter: &str, format: fn(&str) -> String) -> Result<Value, Error> {
    match &request.input.texts(parameter)?[..] {
        [] => Err(Error::missing(parameter)),
        all if all.iter().any(|name| *name != "*" && !is_label(name)) => {
            Err(Error::invalid(format!("each of {parameter} must be * or have 1 to 80 characters of A-Z a-z 0-9 _ -")))
        }
        [one] => Ok(format(one).into()),
        many => Ok(many.iter().map(|name| format(name)).collect()),
    }
}

/// Changes the statements of a queue's policy. A policy without statements is removed.
async fn edit_statements(
    request: &Request<'_>,
    name: &str,
    change: impl Fn(&mut Vec<Value>) -> Result<(), Error>,
) -> Result<(), Error> {
    edit(request, name, |_, edit| {
        let stored = Name::Policy.stored(&edit.profile).and_then(|text| serde_json::from_str(text).ok());
        let mut policy: Map<String, Value> = stored.unwrap_or_else(|| {
            let id = format!("{}/SQSDefaultPolicy", request.api.arn(name));
            [("Version".to_owned(), "2008-10-17".into()), ("Id".to_owned(), id.into())].into_iter().collect()
        });
        let mut statements = match policy.remove("Statement") {
            Some(Value::Array(statements)) => statements,
            single => single.into_iter().collect(),
        };
        change(&mut statements)?;
        if statements.is_empty() {
            edit.profile.attributes.remove(Name::Policy.as_str());
            return Ok(());
        }
        policy.insert("Statement".to_owned(), statements.into());
        let text = Value::Object(policy).to_string();
        if text.len() > TEXT_BYTES_MAX {
            return Err(Error::invalid(format!("the policy would exceed {TEXT_BYTES_MAX} bytes")));
        }
        edit.profile.attributes.insert(Name::Policy.as_str().to_owned(), text);
        Ok(())
    })
    .await
}

/// The actions that AWS does not let an owner share with another account.
const OWNER_ONLY: [&str; 8] = [
    "AddPermission",
    "RemovePermission",
    "CreateQueue",
    "DeleteQueue",
    "ListQueues",
    "SetQueueAttributes",
    "TagQueue",
    "UntagQueue",
];
