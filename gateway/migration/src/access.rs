//! Reads, copies and compares what gives clients access: ACLs, quotas and SCRAM users.

use std::collections::BTreeSet;

use gateway_client::error::ClientError;
use gateway_client::{Client, acls, quotas};
use gateway_commands::output::{Failure, print_diagnostic};
use gateway_commands::{acl, user};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;

use crate::left_out::{Omission, Reason};
use crate::{listed, pluralize};

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Acls,
    Quotas,
    Users,
}

/// A cluster without an authorizer has none.
pub(super) async fn read_acls(client: &mut Client) -> Result<Vec<AclCreation>, ClientError> {
    match acls::list(client, acls::match_all()).await {
        Err(error) if error.is(ResponseError::SecurityDisabled) => Ok(Vec::new()),
        result => result,
    }
}

impl Kind {
    /// The flag, and the name of the check.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Acls => "acls",
            Self::Quotas => "quotas",
            Self::Users => "users",
        }
    }

    pub(super) fn noun(self) -> &'static str {
        match self {
            Self::Acls => "ACL",
            Self::Quotas => "quota",
            Self::Users => "SCRAM credential",
        }
    }

    /// What is left out without its flag.
    pub(super) fn omission(self) -> Omission {
        let kind = match self {
            Self::Acls => "ACLs",
            other => other.name(),
        };
        Omission::all(Reason::Default, kind, &format!("pass --{}", self.name()))
    }

    /// A description of each item.
    pub(super) async fn read(self, client: &mut Client) -> Result<BTreeSet<String>, Failure> {
        Ok(match self {
            Self::Acls => read_acls(client).await?.iter().map(acl::describe).collect(),
            Self::Quotas => {
                let all = quotas::list(client).await?;
                all.iter().flat_map(quotas::describe).collect()
            }
            Self::Users => user::describe_all(client).await?.collect(),
        })
    }

    /// Nothing is deleted, because the target may have items of its own.
    async fn report_copy(
        self,
        original: BTreeSet<String>,
        target: &mut Client,
    ) -> Result<(), Failure> {
        let copy = self.read(target).await?;
        let count = original.intersection(&copy).count();
        print_diagnostic(&format!("copied {}", pluralize(count, self.noun())));
        for item in copy.difference(&original) {
            print_diagnostic(&format!(
                "warning: only the target has the {} {item}; delete it there if it was revoked",
                self.noun()
            ));
        }
        Ok(())
    }
}

pub(super) async fn copy_acls(source: &mut Client, target: &mut Client) -> Result<(), Failure> {
    let all = acls::list(source, acls::match_all()).await?;
    acls::create(target, &all).await?;
    let original = all.iter().map(acl::describe).collect();
    Kind::Acls.report_copy(original, target).await
}

pub(super) async fn copy_quotas(source: &mut Client, target: &mut Client) -> Result<(), Failure> {
    let all = quotas::list(source).await?;
    let rejected = quotas::set(target, &all).await?;
    if let Some(denial) = rejected.iter().find(|it| it.is_withheld()) {
        return Err(denial.clone().into());
    }
    if !rejected.is_empty() {
        print_diagnostic(&format!("warning: not copied: {}", listed(rejected)));
    }
    let original = all.iter().flat_map(quotas::describe).collect();
    Kind::Quotas.report_copy(original, target).await
}
