//! The offset reset file that `kafka-consumer-groups --export` writes and `--from-file` reads. Rows
//! are `TOPIC,PARTITION,OFFSET`, or `GROUP,TOPIC,PARTITION,OFFSET` for several groups. A header row
//! may name these columns in any order.

use std::collections::BTreeMap;

use gateway_client::topics::PartitionId;

use super::csv::{self, Row};

/// New offsets by group. The key is `None` for rows without a group column.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Plan {
    groups: BTreeMap<Option<String>, BTreeMap<PartitionId, i64>>,
}

/// The column index of each field.
#[derive(Debug, Clone, Copy)]
struct Columns {
    group: Option<usize>,
    topic: usize,
    partition: usize,
    offset: usize,
}

impl Columns {
    /// Parses a header row. Returns `None` if the row is not a header.
    fn from_header(header: &Row) -> Option<Self> {
        let find = |name| {
            header
                .fields
                .iter()
                .position(|field| field.eq_ignore_ascii_case(name))
        };
        Some(Self {
            group: find("group"),
            topic: find("topic")?,
            partition: find("partition")?,
            offset: find("offset").or_else(|| find("new-offset"))?,
        })
    }

    /// The columns of a file without a header: three fields, or four with the group first.
    fn from_field_count(row: &Row) -> Option<Self> {
        let topic = row
            .fields
            .len()
            .checked_sub(3)
            .filter(|index| *index <= 1)?;
        Some(Self {
            group: topic.checked_sub(1),
            topic,
            partition: topic + 1,
            offset: topic + 2,
        })
    }

    /// The group, partition and offset of a row; `None` if it is invalid.
    fn read(self, row: &Row) -> Option<(Option<String>, PartitionId, i64)> {
        let field = |index: usize| row.fields.get(index).filter(|field| !field.is_empty());
        let group = match self.group {
            Some(index) => Some(csv::unescape_formula(field(index)?).to_owned()),
            None => None,
        };
        let partition = field(self.partition)?
            .parse()
            .ok()
            .filter(|number| *number >= 0)?;
        let tp = PartitionId::new(field(self.topic)?, partition);
        Some((group, tp, field(self.offset)?.parse().ok()?))
    }
}

impl Plan {
    /// Reads a file.
    ///
    /// # Errors
    /// The first bad row.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let rows = csv::rows(text, 3)?;
        let mut plan = Self::default();
        let Some(first) = rows.first() else {
            return Ok(plan);
        };
        let header = Columns::from_header(first);
        for row in rows.iter().skip(usize::from(header.is_some())) {
            let (line, len, expected) = (row.line, row.fields.len(), first.fields.len());
            let parsed = header
                .or_else(|| Columns::from_field_count(row))
                .and_then(|columns| columns.read(row));
            let (group, tp, offset) = parsed.ok_or_else(|| {
                let row = row.fields.join(",");
                format!("line {line}: expected [GROUP,]TOPIC,PARTITION,OFFSET, found {row:?}")
            })?;
            if len > expected || (len < expected && header.is_none()) {
                let first = first.line;
                return Err(format!(
                    "line {first} has {expected} fields, but line {line} has {len}"
                ));
            }
            let other = plan.groups.entry(group).or_default().insert(tp, offset);
            if let Some(other) = other.filter(|other| *other != offset) {
                return Err(format!(
                    "line {line}: an earlier row already sets this partition to offset {other}"
                ));
            }
        }
        Ok(plan)
    }

    /// Whether its rows name no group.
    pub(super) fn is_single_group(&self) -> bool {
        self.groups.contains_key(&None)
    }

    /// The groups that its rows name.
    pub(super) fn groups(&self) -> impl Iterator<Item = &String> {
        self.groups.keys().flatten()
    }

    /// Returns the new offsets for a group.
    pub(super) fn offsets_for(&self, name: &str) -> BTreeMap<PartitionId, i64> {
        let named = || self.groups.get(&Some(name.to_owned()));
        self.groups
            .get(&None)
            .or_else(named)
            .cloned()
            .unwrap_or_default()
    }
}

/// Formats one row. Pass `group` if the plan covers several groups.
pub fn format_row(group: Option<&str>, topic: &str, partition: i32, offset: i64) -> String {
    let group = group.map_or_else(String::new, |group| csv::text_field(group) + ",");
    format!("{group}{topic},{partition},{offset}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_accepts_spreadsheet_csv_dialects() {
        let expected = [(PartitionId::new("a", 0), 5), (PartitionId::new("b", 1), 6)].into();
        for text in [
            "a,0,5\n\n b , 1 , 6 \n",
            "a,0,5\rb,1,6",
            ",,\r\na,0,5,,\r\n,,\r\n\"b\",\"1\",\"6\",,\r\n",
            ";;\na;0;5\nb;1;6\n",
            "sep=;\r\na;0;5\r\nb;1;6\r\n",
            "a\t0\t5\nb\t1\t6\n",
            "TOPIC,PARTITION,OFFSET\na,0,5\nb,1,6\n",
            "Offset;Topic;Partition;Note\n5;a;0;x, y\n6;b;1\n",
            "g,a,0,5\nh,a,0,7\ng,b,1,6\ng,a,0,5\n",
        ] {
            assert_eq!(
                Plan::parse(text).unwrap().offsets_for("g"),
                expected,
                "{text:?}"
            );
        }
    }

    #[test]
    fn invalid_row_is_reported_with_line_number() {
        for bad in [
            "a,0",
            "a,0,5,6,7",
            "a,-1,5",
            "a,0,x",
            "a,1,1.2E+11",
            ",0,5",
            "a,0,6",
            "\"a,0,5",
            "\"a\"b,0,5",
            "a,0,\"1",
        ] {
            let error = Plan::parse(&format!("a,0,5\r\n\r\n{bad}\n")).unwrap_err();
            assert!(error.starts_with("line 3"), "{bad}: {error}");
        }
        let error = Plan::parse("rs,1,1,200\nrs,0,4\n").unwrap_err();
        assert_eq!(error, "line 1 has 4 fields, but line 2 has 3");
    }

    #[test]
    fn exported_plan_round_trips() {
        for group in [
            "g", "g,1", "a;b;c", "a \"b\"", " g ", "1\r\n2", "=1+1", "'=x", "'x", "\tx",
        ] {
            let plan = Plan::parse(&format_row(Some(group), "t", 3, 9)).unwrap();
            assert!(!plan.is_single_group());
            assert_eq!(
                plan.offsets_for(group),
                [(PartitionId::new("t", 3), 9)].into(),
                "{group:?}"
            );
            assert_eq!(plan.offsets_for("other"), BTreeMap::new());
        }
        assert_eq!(format_row(None, "t", 3, 9), "t,3,9\n");
        assert_eq!(format_row(Some("g"), "t", 3, 9), "g,t,3,9\n");
        assert_eq!(format_row(Some("=1+1"), "t", 3, 9), "'=1+1,t,3,9\n");
    }
}
