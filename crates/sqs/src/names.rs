//! Queue names, and the URLs and ARNs that contain them.

use crate::error::Error;
use crate::text::quoted;

/// The only account.
pub(crate) const ACCOUNT: &str = "000000000000";

pub(crate) fn is_fifo(queue: &str) -> bool {
    queue.ends_with(FIFO_SUFFIX)
}

/// Whether a topic of this name counts as a queue. The broker's own topics do not.
pub(crate) fn is_queue(topic: &str) -> bool {
    mortarmq_shard::names::check_topic_name(topic).is_ok()
}

/// Whether this is a valid name for a new queue.
pub(crate) fn is_new_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && is_label(name.strip_suffix(FIFO_SUFFIX).unwrap_or(name))
}

/// Whether this is a valid id of a batch entry, or label of a permission.
pub(crate) fn is_label(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
}

/// The last path segment of a queue URL. Clients rewrite the rest freely.
pub(crate) fn in_url(url: &str) -> &str {
    let path = url.split_once('?').map_or(url, |(path, _)| path).trim_end_matches('/');
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Whether a path ends in an account and a name. Any other may be the prefix under which a proxy serves the endpoint.
pub(crate) fn is_queue_path(path: &str) -> bool {
    let account = path.trim_end_matches('/').rsplit('/').nth(1).unwrap_or("");
    account.len() == ACCOUNT.len() && account.bytes().all(|byte| byte.is_ascii_digit())
}

/// The last of an ARN's six fields, which may itself contain colons.
pub(crate) fn in_arn(arn: &str) -> Result<&str, Error> {
    let name = arn.strip_prefix("arn:").and_then(|fields| fields.splitn(5, ':').nth(4));
    name.filter(|name| !name.is_empty()).ok_or_else(|| {
        Error::invalid(format!("{} is not an ARN: expected arn:aws:sqs:REGION:ACCOUNT:NAME", quoted(arn)))
    })
}

const FIFO_SUFFIX: &str = ".fifo";
const NAME_BYTES_MAX: usize = 80;

#[cfg(test)]
mod tests {
    use super::{in_arn, in_url, is_new_name};

    #[test]
    fn only_the_name_in_a_url_or_arn_counts() {
        for url in ["jobs", "/queue/jobs", "https://a.example:1/123/jobs/", "http://a/0/jobs?b=c/d"] {
            assert_eq!(in_url(url), "jobs", "{url}");
        }
        assert_eq!(in_arn("arn:aws-cn:sqs:x:1:jobs"), Ok("jobs"));
        assert_eq!(in_arn("arn:aws:sqs:x:1:@shop:jobs"), Ok("@shop:jobs"));
        for bad in ["jobs", "arn:aws:sqs:x:jobs", "arn:aws:sqs:x:1:"] {
            assert!(in_arn(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_fifo_suffix_counts_toward_the_length_of_a_name() {
        assert!(is_new_name(&"a".repeat(80)) && is_new_name(&format!("{}.fifo", "a".repeat(75))));
        for bad in [String::new(), ".fifo".into(), "a.b".into(), "a".repeat(81), format!("{}.fifo", "a".repeat(76))] {
            assert!(!is_new_name(&bad), "{bad}");
        }
    }
}
