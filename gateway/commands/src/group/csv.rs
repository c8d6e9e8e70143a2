//! Reads and writes the CSV of `group reset-offsets`, also as spreadsheets save it. Unlike the
//! `csv` crate, it rejects malformed quotes.

/// Separators in the order in which they are tried.
const SEPARATORS: [char; 3] = [',', ';', '\t'];
const LINE_ENDS: [char; 2] = ['\r', '\n'];
/// A spreadsheet evaluates a field that starts with one of these.
const FORMULA_PREFIXES: [char; 6] = ['=', '+', '-', '@', '\t', '\r'];

/// A row that is not empty.
#[derive(Debug)]
pub(super) struct Row {
    /// The line that it starts on.
    pub(super) line: usize,
    /// Without whitespace outside quotes, and without empty fields at the end.
    pub(super) fields: Vec<String>,
}

/// The rows of a file. The separator is the one that gives the first row `columns` fields or more.
///
/// # Errors
/// The line with a malformed quote.
pub(super) fn rows(text: &str, columns: usize) -> Result<Vec<Row>, String> {
    let reader = |separator| Reader {
        rest: text,
        line: 1,
        separator,
    };
    let fits = |separator: &char| {
        let first = reader(*separator).row();
        matches!(first, Ok(Some(row)) if row.fields.len() >= columns)
    };
    let mut reader = reader(SEPARATORS.into_iter().find(fits).unwrap_or(','));
    std::iter::from_fn(|| reader.row().transpose()).collect()
}

struct Reader<'a> {
    rest: &'a str,
    line: usize,
    separator: char,
}

impl Reader<'_> {
    fn row(&mut self) -> Result<Option<Row>, String> {
        while !self.rest.is_empty() {
            let (line, start) = (self.line, self.rest);
            let fields = self.fields();
            let mut fields = fields.ok_or_else(|| format!("line {line}: malformed quotes"))?;
            let consumed = &start[..start.len() - self.rest.len()];
            self.line += consumed.matches(LINE_ENDS).count() - consumed.matches("\r\n").count();
            while fields.pop_if(|field| field.is_empty()).is_some() {}
            // Excel declares the separator in a first line such as `sep=;`.
            let is_hint = line == 1 && consumed.starts_with("sep=") && fields.len() == 1;
            if !fields.is_empty() && !is_hint {
                return Ok(Some(Row { line, fields }));
            }
        }
        Ok(None)
    }

    /// Reads the fields of one row, and its line ending. `None` if its quotes are malformed.
    fn fields(&mut self) -> Option<Vec<String>> {
        let mut fields = vec![self.field()?];
        while let Some(rest) = self.rest.strip_prefix(self.separator) {
            self.rest = rest;
            fields.push(self.field()?);
        }
        if !self.rest.is_empty() {
            let after_crlf = self.rest.strip_prefix("\r\n");
            self.rest = after_crlf.or_else(|| self.rest.strip_prefix(LINE_ENDS))?;
        }
        Some(fields)
    }

    fn field(&mut self) -> Option<String> {
        let separator = self.separator;
        let ends_field = |c: char| c == separator || LINE_ENDS.contains(&c);
        let is_blank = |c: char| c.is_whitespace() && !ends_field(c);
        let Some(mut rest) = self.rest.trim_start_matches(is_blank).strip_prefix('"') else {
            let (field, rest) = self
                .rest
                .split_at(self.rest.find(ends_field).unwrap_or(self.rest.len()));
            self.rest = rest;
            return Some(field.trim().to_owned());
        };
        let mut field = String::new();
        loop {
            let (before, after) = rest.split_once('"')?;
            field.push_str(before);
            let Some(after) = after.strip_prefix('"') else {
                self.rest = after.trim_start_matches(is_blank);
                return Some(field);
            };
            field.push('"');
            rest = after;
        }
    }
}

fn is_formula(text: &str) -> bool {
    text.trim_start_matches('\'').starts_with(FORMULA_PREFIXES)
}

/// Quotes text as a field. A leading apostrophe keeps a spreadsheet from evaluating a formula.
pub(super) fn text_field(text: &str) -> String {
    let prefix = if is_formula(text) { "'" } else { "" };
    if text.contains(|c: char| c.is_whitespace() || matches!(c, ',' | ';' | '"')) {
        format!("\"{prefix}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{prefix}{text}")
    }
}

/// The text of a field that [`text_field`] wrote, without its apostrophe.
pub(super) fn unescape_formula(field: &str) -> &str {
    field
        .strip_prefix('\'')
        .filter(|text| is_formula(text))
        .unwrap_or(field)
}
