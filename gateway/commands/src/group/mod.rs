//! `fencepost group`: manages consumer and share groups, with the options of Kafka's tools.

mod csv;
pub mod delete;
mod describe;
pub mod plan;
mod reset;
mod scope;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use delete::{Delete, DeleteOffsets};
use describe::Describe;
use gateway_client::Client;
use gateway_client::groups::{GroupListing, list};
use gateway_client::topics::str_bytes;
use reset::Reset;

use crate::connect::ConnectArgs;
use crate::output::{Columns, Failure, Format, Row, Running, help, render};

/// States of groups, as Kafka names them.
const STATES: &[&str] = &[
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
    "Assigning",
    "Reconciling",
    "NotReady",
];
/// Types of groups, as Kafka names them.
const TYPES: &[&str] = &["classic", "consumer", "share", "streams"];

/// Arguments of `fencepost group`.
#[derive(Debug, Clone, Args)]
pub struct Group {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    format: Format,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Clone, Subcommand)]
enum Verb {
    /// List groups and their states
    List(List),
    /// Show the offsets, lag, members or state of groups. A share group's current offset is its
    /// start offset
    Describe(Describe),
    /// Delete groups that have no members
    Delete(Delete),
    /// Delete a group's committed offsets for topics that none of its members subscribes to
    DeleteOffsets(DeleteOffsets),
    /// Reset the committed offsets of groups that have no members, with the strategies of
    /// kafka-consumer-groups. This is a dry run unless you pass --execute
    ResetOffsets(Reset),
}

#[derive(Debug, Clone, Args)]
struct List {
    /// List only groups in these states (comma-separated)
    #[arg(long, value_name = "STATE", value_delimiter = ',')]
    state: Vec<String>,
    /// List only groups of these types, such as classic, consumer or share (comma-separated)
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    types: Vec<String>,
}

impl Group {
    /// Runs the command.
    pub fn run(self) -> Running<'static> {
        Box::pin(self.execute())
    }

    async fn execute(self) -> Result<String, Failure> {
        if self.format == Format::Help {
            return self.verb.help();
        }
        let mut client = self.connect.client();
        match self.verb {
            Verb::List(list) => render(&list.run(&mut client).await?, self.format),
            Verb::Describe(describe) => describe.run(&mut client, self.format).await,
            Verb::Delete(delete) => delete.run(&mut client, self.format).await,
            Verb::DeleteOffsets(delete) => delete.run(&mut client, self.format).await,
            Verb::ResetOffsets(reset) => reset.run(&mut client, self.format).await,
        }
    }
}

impl Verb {
    /// Lists the output fields, for `--format help`.
    fn help(&self) -> Result<String, Failure> {
        match self {
            Self::List(_) => help::<GroupListing>(),
            Self::Describe(describe) => describe.help(),
            Self::Delete(_) => help::<delete::DeletedGroup>(),
            Self::DeleteOffsets(_) => help::<delete::DeletedOffset>(),
            Self::ResetOffsets(_) => help::<reset::ResetRow>(),
        }
    }
}

impl Row for GroupListing {
    const COLUMNS: Columns<Self> = &[
        ("GROUP", |it| it.group.clone()),
        ("STATE", |it| it.state.clone()),
        ("TYPE", |it| it.kind.clone()),
        ("PROTOCOL-TYPE", |it| it.protocol_type.clone()),
    ];
}

impl List {
    async fn run(&self, client: &mut Client) -> Result<Vec<GroupListing>, Failure> {
        let words = |values: &[String], words: &[&str]| {
            let values = values.iter().map(|word| parse_choice(word, words));
            values.collect::<Result<Vec<String>, Failure>>()
        };
        let states = words(&self.state, STATES)?;
        let mut rows = list(client, &states, &words(&self.types, TYPES)?).await?;
        rows.sort_by(|a, b| a.group.cmp(&b.group));
        Ok(rows)
    }
}

/// Groups that a verb is about.
#[derive(Debug, Clone, Args)]
struct GroupArgs {
    /// Group IDs
    #[arg(
        value_name = "GROUP",
        required_unless_present = "all_groups",
        conflicts_with = "all_groups"
    )]
    groups: Vec<String>,
    /// Select all consumer groups and streams groups
    #[arg(long)]
    all_groups: bool,
    /// Select share groups with --all-groups, and create a missing group as one in a reset
    #[arg(long)]
    share: bool,
}

impl GroupArgs {
    /// Returns the group IDs without duplicates. `--all-groups` skips groups whose protocol type is
    /// not `consumer`, `streams` or empty, because other kinds of client manage those.
    async fn names(&self, client: &mut Client) -> Result<Vec<String>, Failure> {
        let mut names = self.groups.clone();
        if self.all_groups {
            let listed = list(client, &[], &[]).await?;
            let is_selected = |row: &GroupListing| {
                if self.share {
                    row.is_share()
                } else {
                    matches!(&*row.protocol_type, "consumer" | "streams" | "")
                }
            };
            names.extend(listed.into_iter().filter(is_selected).map(|row| row.group));
            names.sort();
        }
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(name.clone()));
        Ok(names)
    }
}

/// Returns the result of a subcommand that produced `output` and may have partly failed.
fn partial_result(output: String, failure: Option<Failure>) -> Result<String, Failure> {
    match failure {
        None => Ok(output),
        Some(reason) => Err(reason.with_output(output)),
    }
}

/// Finds `text` in `words`, ignoring case. Rejects an unknown filter, which would match nothing.
fn parse_choice(text: &str, words: &[&str]) -> Result<String, Failure> {
    let found = words.iter().find(|word| word.eq_ignore_ascii_case(text));
    let found = found.map(|word| (*word).to_owned());
    let words = words.join(", ");
    found.ok_or_else(|| Failure::Usage(format!("invalid value '{text}': must be one of {words}")))
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut as _, Bytes, BytesMut};
    use gateway_client::ConnectOptions;
    use kafka_protocol::messages::api_versions_response::ApiVersion;
    use kafka_protocol::messages::list_groups_response::ListedGroup;
    use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
    use kafka_protocol::messages::{ApiVersionsResponse, ListGroupsResponse, MetadataResponse};
    use kafka_protocol::protocol::Encodable;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn body<T: Encodable>(response: &T, version: i16) -> Bytes {
        let mut bytes = BytesMut::new();
        response.encode(&mut bytes, version).unwrap();
        bytes.freeze()
    }

    /// A mock broker for one connection. Responds to ListGroups with each of `codes` in turn, and
    /// includes a group in successful responses.
    async fn serve(listener: TcpListener, codes: &[i16]) {
        let address = listener.local_addr().unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut codes = codes.iter();
        while let Ok(length) = stream.read_u32().await {
            let mut request = vec![0; usize::try_from(length).unwrap()];
            stream.read_exact(&mut request).await.unwrap();
            let response = match i16::from_be_bytes([request[0], request[1]]) {
                18 => {
                    let api = |key, version| {
                        let api = ApiVersion::default().with_api_key(key);
                        api.with_min_version(version).with_max_version(version)
                    };
                    let apis = vec![api(3, 1), api(16, 0)];
                    body(&ApiVersionsResponse::default().with_api_keys(apis), 0)
                }
                3 => {
                    let own = MetadataResponseBroker::default();
                    let own = own.with_host(str_bytes(&address.ip().to_string()));
                    let own = own.with_port(i32::from(address.port()));
                    body(&MetadataResponse::default().with_brokers(vec![own]), 1)
                }
                _ => {
                    let code = codes.next().copied().unwrap_or_default();
                    let group = ListedGroup::default().with_group_id(str_bytes("g").into());
                    let groups = if code == 0 { vec![group] } else { Vec::new() };
                    let response = ListGroupsResponse::default().with_groups(groups);
                    body(&response.with_error_code(code), 0)
                }
            };
            let mut frame = BytesMut::new();
            frame.put_u32(u32::try_from(response.len() + 4).unwrap());
            frame.put_slice(&request[4..8]);
            frame.put_slice(&response);
            stream.write_all(&frame).await.unwrap();
        }
    }

    /// Lists groups against a mock broker that responds with `codes`.
    async fn list_from_mock(codes: &[i16]) -> Result<Vec<GroupListing>, Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut client = Client::new(&ConnectOptions::to(&address, None, 30_000));
        tokio::select! {
            listed = list(&mut client, &[], &[]) => Ok(listed?),
            () = serve(listener, codes) => panic!("it was left"),
        }
    }

    #[tokio::test]
    async fn list_retries_while_coordinator_is_loading() {
        let listed = list_from_mock(&[14, 15, 14]).await.unwrap();
        let names: Vec<&str> = listed.iter().map(|row| &*row.group).collect();
        assert_eq!(names, ["g"]);
        // A non-retriable error is returned immediately.
        let failure = list_from_mock(&[30]).await.unwrap_err();
        assert!(failure.to_string().contains("30"), "{failure}");
    }

    #[test]
    fn state_and_type_filters_ignore_case() {
        assert_eq!(parse_choice("stable", STATES), Ok("Stable".to_owned()));
        assert_eq!(parse_choice("CLASSIC", TYPES), Ok("classic".to_owned()));
        let failure = parse_choice("Stabel", STATES).unwrap_err();
        assert!(matches!(failure, Failure::Usage(_)), "{failure:?}");
    }
}
