//! The text form of a receipt: `<partition>:<offset>:<nonce>`, in decimal.

use mortarmq_calls::Receipt;
use mortarmq_types::{Partition, Seq};

pub(super) fn format(Receipt { partition, seq, nonce }: Receipt) -> String {
    format!("{partition}:{}:{nonce}", seq.get() - 1)
}

/// Parses a handle. Numbers that no message can have still parse, and then match no lease.
pub(super) fn parse(text: &str) -> Option<Receipt> {
    let number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse::<u64>().ok())?;
    let mut numbers = text.split(':').map(number);
    let (partition, offset, nonce) = (numbers.next()??, numbers.next()??, numbers.next()??);
    let partition = u16::try_from(partition).map_or(Partition::ANY, Partition::new);
    numbers.next().is_none().then_some(Receipt { partition, seq: Seq::new(offset.saturating_add(1)), nonce })
}

#[cfg(test)]
mod tests {
    use super::{format, parse};

    #[test]
    fn a_handle_is_three_decimal_numbers() {
        assert_eq!(parse("2:0:77").map(format).as_deref(), Some("2:0:77"));
        assert_eq!(parse("2:0:77").map(|receipt| receipt.seq.get()), Some(1));
        for bad in
            ["", "bad-handle", "1:2", "1:2:3:4", "1::3", "+1:2:3", "-1:2:3", "1:2:3 ", "1:2:18446744073709551616"]
        {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
