//! JSON for a table, with the types that its text does not show.

/// What a schema says about a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meaning {
    Bytes,
    Bits,
    /// It is a JSON document, so `null` is a value.
    Json,
    /// A date, or a timestamp without a zone. Times keep the number that their record has.
    Date(i64),
    Time(i64),
    Timestamp(i64),
    Duration(i64),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    /// Where the value begins in the JSON.
    pub(crate) at: usize,
    pub(crate) meaning: Meaning,
}

/// Bytes and times have PostgreSQL's input syntax here.
#[derive(Debug, Default)]
pub struct Typed {
    pub json: Vec<u8>,
    /// In the order of their positions.
    pub(crate) marks: Vec<Mark>,
}

impl Typed {
    /// The meaning of a value, which must be a slice of `json`.
    pub fn meaning(&self, value: &str) -> Option<Meaning> {
        let at = (value.as_ptr().addr()).checked_sub(self.json.as_ptr().addr())?;
        let index = self.marks.binary_search_by_key(&at, |it| it.at).ok()?;
        Some(self.marks[index].meaning)
    }
}
