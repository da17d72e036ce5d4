//! JSON numbers: 64-bit integers are exact, and a float stands for its shortest decimal form.

use std::cmp::Ordering;

use serde_json::Number;

/// How a converted number differs from its text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rounding {
    Exact,
    LostDigits,
    /// The result is an integer, but the text is not.
    LostFraction,
}

/// Converts a valid JSON number. Returns `None` if it is out of range.
pub(crate) fn parse(text: &str) -> Option<(Number, Rounding)> {
    if let Some(integer) = text.parse().ok().and_then(Number::from_i128) {
        return Some((integer, Rounding::Exact));
    }
    let decimal = Decimal::parse(text)?;
    let float: f64 = text.parse().ok()?;
    if float.abs() >= FLOAT_INTEGER_MAX
        && let Some(magnitude) = decimal.scaled(0)
        && let Some(integer) = Number::from_i128(if float < 0.0 { -magnitude } else { magnitude })
    {
        return Some((integer, Rounding::Exact));
    }
    let number = Number::from_f64(float)?;
    if float.fract() == 0.0 && decimal.exponent < 0 {
        return (float != 0.0).then_some((number, Rounding::LostFraction));
    }
    // Integers just below the 64-bit range round to its first value, and would compare as equal to it.
    let exact = float != i64::MIN as f64 && Decimal::parse(&number.to_string())? == decimal;
    Some((number, if exact { Rounding::Exact } else { Rounding::LostDigits }))
}

/// Returns the value of a whole number, however it is written.
pub(crate) fn whole(number: &Number) -> Option<i128> {
    let float = || number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 1e38);
    number.as_i128().or_else(|| float().map(|float| float as i128))
}

/// Compares two numbers without rounding an integer.
pub(crate) fn order(left: &Number, right: &Number) -> Option<Ordering> {
    match (whole(left), whole(right)) {
        (Some(left), Some(right)) => Some(left.cmp(&right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}

/// Returns whether `value` is a multiple of `divisor`, or `None` if their scales are too far apart.
pub(crate) fn is_multiple(value: &Number, divisor: &Number) -> Option<bool> {
    let (value, divisor) = (Decimal::parse(&value.to_string())?, Decimal::parse(&divisor.to_string())?);
    let unit = value.exponent.min(divisor.exponent);
    Some(value.scaled(unit)?.checked_rem(divisor.scaled(unit)?)? == 0)
}

/// The magnitude `digits * 10^exponent`. The digits have no leading or trailing zero.
#[derive(PartialEq)]
struct Decimal {
    digits: String,
    exponent: i64,
}

impl Decimal {
    fn parse(text: &str) -> Option<Self> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let exponent = exponent.parse().ok().filter(|exponent| (-EXPONENT_MAX..=EXPONENT_MAX).contains(exponent))?;
        let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [integer.trim_start_matches('-'), fraction].concat();
        let zeros = all.len() - all.trim_end_matches('0').len();
        let digits = all.trim_matches('0').to_owned();
        let exponent = if digits.is_empty() { 0 } else { exponent + zeros as i64 - fraction.len() as i64 };
        Some(Self { digits, exponent })
    }

    /// Returns the magnitude in units of `10^unit`, if that is a nonzero integer that fits.
    fn scaled(&self, unit: i64) -> Option<i128> {
        let factor = 10_i128.checked_pow(u32::try_from(self.exponent - unit).ok()?)?;
        self.digits.parse::<i128>().ok()?.checked_mul(factor)
    }
}

/// Above 2^53, a float cannot hold every integer.
pub(crate) const FLOAT_INTEGER_MAX: f64 = (1_u64 << 53) as f64;

const EXPONENT_MAX: i64 = 1000;
