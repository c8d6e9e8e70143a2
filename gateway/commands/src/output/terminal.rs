//! Keeps text from records, clients and clusters from controlling the user's terminal.

use std::io::{self, IsTerminal, StdoutLock, Write};
use std::sync::LazyLock;

/// Whether a terminal would act on a character: a control character, a line separator, or a control
/// of the writing direction.
pub(super) fn is_active(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// For a terminal, escapes invalid UTF-8 and all active characters but newlines and tabs. JSON and
/// YAML keep their meaning. A character that is split over two writes counts as invalid.
pub struct Escaping<W> {
    pub raw: W,
    pub is_terminal: bool,
}

/// Locks standard output.
pub fn stdout() -> Escaping<StdoutLock<'static>> {
    // Some commands call this for each record.
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    Escaping {
        raw: io::stdout().lock(),
        is_terminal: *IS_TERMINAL,
    }
}

impl<W: Write> Escaping<W> {
    fn write_escaped(&mut self, bytes: &[u8]) -> io::Result<()> {
        let needs_escape = |c| is_active(c) && !matches!(c, '\n' | '\t');
        for chunk in bytes.utf8_chunks() {
            for piece in chunk.valid().split_inclusive(needs_escape) {
                let mut text = piece.chars();
                match text.next_back().filter(|c| needs_escape(*c)) {
                    Some('\r') => write!(self.raw, "{}\\r", text.as_str())?,
                    Some(c) => write!(self.raw, "{}\\u{:04x}", text.as_str(), u32::from(c))?,
                    None => self.raw.write_all(piece.as_bytes())?,
                }
            }
            write!(self.raw, "{}", chunk.invalid().escape_ascii())?;
        }
        Ok(())
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_terminal {
            self.write_escaped(bytes)
        } else {
            self.raw.write_all(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.raw.flush()
    }
}
