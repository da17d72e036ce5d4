//! Field tables and arrays, with the type codes that RabbitMQ uses.

use bytes::BufMut;

use super::MessageError;

/// The value of a table entry or an array element.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Value<'a> {
    Void,
    Boolean(bool),
    Integer(i64),
    Float(f32),
    Double(f64),
    Decimal { scale: u8, digits: i32 },
    Timestamp(u64),
    String(&'a [u8]),
    Bytes(&'a [u8]),
    Array(Array<'a>),
    Table(Table<'a>),
}

/// The encoded entries of a table, without its length. Iteration ends at a malformed one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Table<'a>(pub(super) &'a [u8]);

/// The encoded elements of an array, without its length.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Array<'a>(&'a [u8]);

/// One entry of a table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    pub(super) name: &'a [u8],
    pub(super) value: Value<'a>,
    /// The name and the value as they are encoded.
    pub(super) bytes: &'a [u8],
}

impl<'a> Table<'a> {
    /// Validates every entry, including nested ones.
    pub(super) fn check(self) -> Result<(), MessageError> {
        check_nested(Value::Table(self), NESTING_MAX)
    }

    pub(super) fn entries(self) -> impl Iterator<Item = Entry<'a>> + Clone {
        let mut reader = Reader(self.0);

        std::iter::from_fn(move || {
            let start = reader.0;
            let name = reader.short()?;
            let value = reader.value()?;
            Some(Entry { name, value, bytes: &start[..start.len() - reader.0.len()] })
        })
    }

    /// The first entry with this name.
    pub(super) fn get(self, name: &str) -> Option<Value<'a>> {
        self.entries().find(|entry| entry.name == name.as_bytes()).map(|entry| entry.value)
    }
}

impl<'a> Array<'a> {
    pub(super) fn values(self) -> impl Iterator<Item = Value<'a>> {
        let mut reader = Reader(self.0);
        std::iter::from_fn(move || reader.value())
    }
}

fn check_nested(value: Value<'_>, levels: u32) -> Result<(), MessageError> {
    const INVALID: MessageError = MessageError::Malformed("a field is truncated or has an unknown type");

    let (Value::Table(Table(bytes)) | Value::Array(Array(bytes))) = value else { return Ok(()) };
    if levels == 0 {
        return Err(MessageError::Malformed("tables and arrays are nested more than 64 deep"));
    }

    let mut reader = Reader(bytes);
    while !reader.0.is_empty() {
        if matches!(value, Value::Table(_)) {
            reader.short().ok_or(INVALID)?;
        }
        check_nested(reader.value().ok_or(INVALID)?, levels - 1)?;
    }
    Ok(())
}

/// The bytes that are left to read. Each method returns `None` if they are too few.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    pub(super) fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    /// Reads bytes with a length of one byte.
    pub(super) fn short(&mut self) -> Option<&'a [u8]> {
        let [length] = self.fixed()?;
        self.take(length.into())
    }

    /// Reads bytes with a length of four bytes.
    pub(super) fn long(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_be_bytes(self.fixed()?);
        self.take(length as usize)
    }

    fn value(&mut self) -> Option<Value<'a>> {
        let [code] = self.fixed()?;

        Some(match code {
            b'V' => Value::Void,
            b't' => Value::Boolean(self.fixed()? != [0]),
            b'b' => Value::Integer(i8::from_be_bytes(self.fixed()?).into()),
            b'B' => Value::Integer(u8::from_be_bytes(self.fixed()?).into()),
            b's' => Value::Integer(i16::from_be_bytes(self.fixed()?).into()),
            b'u' => Value::Integer(u16::from_be_bytes(self.fixed()?).into()),
            b'I' => Value::Integer(i32::from_be_bytes(self.fixed()?).into()),
            b'i' => Value::Integer(u32::from_be_bytes(self.fixed()?).into()),
            b'l' | b'L' => Value::Integer(i64::from_be_bytes(self.fixed()?)),
            b'f' => Value::Float(f32::from_be_bytes(self.fixed()?)),
            b'd' => Value::Double(f64::from_be_bytes(self.fixed()?)),
            b'D' => {
                let [scale] = self.fixed()?;
                Value::Decimal { scale, digits: i32::from_be_bytes(self.fixed()?) }
            }
            b'T' => Value::Timestamp(u64::from_be_bytes(self.fixed()?)),
            b'S' => Value::String(self.long()?),
            b'x' => Value::Bytes(self.long()?),
            b'A' => Value::Array(Array(self.long()?)),
            b'F' => Value::Table(Table(self.long()?)),
            _ => return None,
        })
    }
}

/// Builds the contents of a table or an array. In a table, [`Self::name`] precedes each value.
#[derive(Debug, Default)]
pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn name(&mut self, name: impl AsRef<[u8]>) -> &mut Self {
        put_short(&mut self.0, name.as_ref());
        self
    }

    /// Writes a string, or a byte array if it is not UTF-8, because some clients fail on such a string.
    pub(super) fn string(&mut self, text: impl AsRef<[u8]>) {
        self.0.put_u8(if str::from_utf8(text.as_ref()).is_ok() { b'S' } else { b'x' });
        put_long(&mut self.0, text.as_ref());
    }

    pub(super) fn integer(&mut self, number: u64) {
        self.0.put_u8(b'l');
        self.0.put_i64(number.try_into().unwrap_or(i64::MAX));
    }

    pub(super) fn timestamp(&mut self, seconds: u64) {
        self.0.put_u8(b'T');
        self.0.put_u64(seconds);
    }

    pub(super) fn array(&mut self, elements: &Self) {
        self.0.put_u8(b'A');
        put_long(&mut self.0, &elements.0);
    }

    pub(super) fn table(&mut self, entries: &Self) {
        self.0.put_u8(b'F');
        put_long(&mut self.0, &entries.0);
    }
}

pub(super) fn put_short(out: &mut impl BufMut, bytes: &[u8]) {
    out.put_u8(bytes.len().try_into().expect("names and short strings are checked where they are read"));
    out.put_slice(bytes);
}

pub(super) fn put_long(out: &mut impl BufMut, bytes: &[u8]) {
    out.put_u32(bytes.len().try_into().expect("a record has at most 16 MiB"));
    out.put_slice(bytes);
}

/// The longest short string.
pub(super) const SHORT_BYTES_MAX: usize = 255;
/// Bounds the recursion here and in consumers. Method frames have the same limit.
const NESTING_MAX: u32 = 64;
