//! `fencepost user`: SCRAM credentials, as `kafka-configs --entity-type users` manages them.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use gateway_client::Client;
use gateway_client::topics::str_bytes;
use gateway_formats::scram::Scram;
use gateway_formats::text::read_text;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use serde::Serialize;

use crate::connect::ConnectArgs;
use crate::output::{
    Columns, Failure, Format, Row, Running, check_with_message, help, print_diagnostic, render,
};

/// Arguments of `fencepost user`.
#[derive(Debug, Clone, Args)]
pub struct User {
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
    /// List SCRAM users
    List,
    /// Create a user, or change its password
    Set {
        #[command(flatten)]
        named: UserArgs,
        /// File whose only line is the password; /dev/stdin reads it from a pipe
        #[arg(long, value_name = "FILE")]
        password_file: PathBuf,
        /// Hash iterations, 4096 to 16384
        #[arg(long, value_name = "N", default_value_t = 4096,
              value_parser = clap::value_parser!(u32).range(4096..=16384))]
        iterations: u32,
    },
    /// Delete a user's credentials. Its open connections and its ACLs remain
    Delete(UserArgs),
}

#[derive(Debug, Clone, Args)]
struct UserArgs {
    /// User name, without User:
    name: String,
    /// SCRAM-SHA-256 or SCRAM-SHA-512 [default: both]
    #[arg(long, value_parser = |name: &str| Scram::from_name(name).ok_or("not a SCRAM mechanism"))]
    mechanism: Option<Scram>,
}

#[derive(Debug, Default, Serialize)]
struct Credential {
    user: String,
    mechanism: &'static str,
    iterations: i32,
}

impl Row for Credential {
    const COLUMNS: Columns<Self> = &[
        ("USER", |it| it.user.clone()),
        ("MECHANISM", |it| it.mechanism.to_owned()),
        ("ITERATIONS", |it| it.iterations.to_string()),
    ];
}

impl User {
    /// Runs the command.
    pub fn run(self) -> Running<'static> {
        Box::pin(self.execute())
    }

    async fn execute(self) -> Result<String, Failure> {
        if self.format == Format::Help {
            return help::<Credential>();
        }
        let (client, new_request) = (
            &mut self.connect.client(),
            AlterUserScramCredentialsRequest::default,
        );
        let mut rows = Vec::new();
        match &self.verb {
            Verb::List => rows = list(client, None).await?,
            Verb::Set {
                named,
                password_file,
                iterations,
            } => {
                let password = read_password(password_file)?;
                for scram in named.mechanisms() {
                    let upsertion = scram.upsertion(&named.name, &password, *iterations);
                    alter(client, new_request().with_upsertions(vec![upsertion])).await?;
                    rows.push(Credential {
                        user: named.name.clone(),
                        mechanism: scram.name(),
                        iterations: iterations.cast_signed(),
                    });
                }
            }
            Verb::Delete(named) => {
                rows = list(client, Some(&named.name)).await?;
                rows.retain(|it| named.mechanisms().any(|scram| scram.name() == it.mechanism));
                let existing = rows.iter().filter_map(|it| Scram::from_name(it.mechanism));
                for scram in existing.collect::<Vec<_>>() {
                    let deletion =
                        ScramCredentialDeletion::default().with_name(str_bytes(&named.name));
                    let deletion = deletion.with_mechanism(scram.code());
                    alter(client, new_request().with_deletions(vec![deletion])).await?;
                }
            }
        }
        render(&rows, self.format)
    }
}

impl UserArgs {
    fn mechanisms(&self) -> impl Iterator<Item = Scram> {
        (Scram::ALL.into_iter()).filter(|scram| self.mechanism.is_none_or(|it| it == *scram))
    }
}

/// Reads the password from a file of at most 1 MiB.
fn read_password(path: &std::path::Path) -> Result<String, Failure> {
    let invalid = |reason: &dyn ToString| {
        Failure::Usage(format!("{}: {}", path.display(), reason.to_string()))
    };
    let text = read_text(path, 1).map_err(|error| invalid(&error))?;
    let (password, rest) = text.split_once(['\r', '\n']).unwrap_or((&text, ""));
    if password.is_empty() || password.contains(char::is_control) || !rest.trim().is_empty() {
        return Err(invalid(&"must hold one line, the password"));
    }
    if password.trim() != password {
        print_diagnostic(&format!(
            "warning: {}: the password starts or ends with a space, which clients must send too",
            path.display()
        ));
    }
    Ok(password.to_owned())
}

/// The user and mechanism of every credential.
pub async fn describe_all(client: &mut Client) -> Result<impl Iterator<Item = String>, Failure> {
    let all = list(client, None).await?.into_iter();
    Ok(all.map(|it| format!("{} of user {:?}", it.mechanism, it.user)))
}

async fn list(client: &mut Client, user: Option<&str>) -> Result<Vec<Credential>, Failure> {
    let users = user.map(|it| vec![UserName::default().with_name(str_bytes(it))]);
    let request = DescribeUserScramCredentialsRequest::default().with_users(users);
    let response = client.call(None, |_| request).await?;
    let context = || "DescribeUserScramCredentials".to_owned();
    check_with_message(
        response.error_code,
        response.error_message.as_ref(),
        context,
    )?;
    let mut rows = Vec::new();
    for result in response.results {
        let context = || format!("user {}", result.user);
        check_with_message(result.error_code, result.error_message.as_ref(), context)?;
        rows.extend(result.credential_infos.iter().map(|it| Credential {
            user: result.user.to_string(),
            mechanism: Scram::from_code(it.mechanism).map_or("unknown", Scram::name),
            iterations: it.iterations,
        }));
    }
    Ok(rows)
}

/// Sends one change. Kafka accepts only one credential per user in a request.
async fn alter(
    client: &mut Client,
    request: AlterUserScramCredentialsRequest,
) -> Result<(), Failure> {
    let response = client.call(None, |_| request).await?;
    response.results.iter().try_for_each(|it| {
        let context = || format!("user {}", it.user);
        check_with_message(it.error_code, it.error_message.as_ref(), context)
    })
}
