//! `fencepost acl`: lists, adds and deletes ACLs, with the options of `kafka-acls`.

use std::fmt::Debug;

use clap::{Args, Subcommand, ValueEnum};
use coordinator::machine::acl::{CLUSTER, Operation, Pattern, Permission, Resource};
use gateway_client::Client;
use gateway_client::acls::{self, ANY};
use gateway_client::topics::str_bytes;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{DeleteAclsRequest, DescribeAclsRequest};
use serde::Serialize;

use crate::connect::ConnectArgs;
use crate::output::{
    Columns, Failure, Format, Row, Running, check_with_message, help, print_diagnostic, render,
};

/// Arguments of `fencepost acl`.
#[derive(Debug, Clone, Args)]
pub struct Acl {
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
    /// List ACLs
    List {
        #[command(flatten)]
        resources: Resources,
        /// Only those of this principal, such as User:alice
        #[arg(long)]
        principal: Option<String>,
    },
    /// Add ACLs
    Add(Grants),
    /// Delete ACLs
    #[command(alias = "remove")]
    Delete {
        #[command(flatten)]
        grants: Grants,
        /// Without a principal, delete all ACLs of the resources
        #[arg(long)]
        force: bool,
    },
}

// The discriminants are Kafka's wire codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum PatternType {
    Any = 1,
    Match = 2,
    Literal = 3,
    Prefixed = 4,
}

#[derive(Debug, Clone, Args)]
struct Resources {
    /// A topic, or * for all; can be repeated
    #[arg(long, value_delimiter = ',')]
    topic: Vec<String>,
    /// A consumer group, or * for all; can be repeated
    #[arg(long, value_parser = one_name)]
    group: Vec<String>,
    /// A transactional id, or * for all; can be repeated
    #[arg(long, value_name = "ID", value_parser = one_name)]
    transactional_id: Vec<String>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
    /// How names are compared. To list or delete, any also finds a prefix of that name, and match
    /// finds every ACL that applies to the name
    #[arg(
        long,
        value_name = "TYPE",
        ignore_case = true,
        default_value = "literal"
    )]
    resource_pattern_type: PatternType,
}

#[derive(Debug, Clone, Args)]
struct Grants {
    #[command(flatten)]
    resources: Resources,
    /// A principal to allow, such as User:alice; can be repeated
    #[arg(long, value_name = "PRINCIPAL")]
    allow_principal: Vec<String>,
    /// A principal to deny; can be repeated
    #[arg(long, value_name = "PRINCIPAL")]
    deny_principal: Vec<String>,
    /// An IP address that the allowed principals connect from; can be repeated
    #[arg(long, value_name = "IP", default_value = "*", value_parser = host)]
    allow_host: Vec<String>,
    /// The same for the denied principals
    #[arg(long, value_name = "IP", default_value = "*", value_parser = host)]
    deny_host: Vec<String>,
    /// Read, Write, Create, Delete, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs,
    /// IdempotentWrite or All; can be repeated [default: All]
    #[arg(long, value_parser = operation, value_delimiter = ',')]
    #[arg(conflicts_with_all = ["producer", "consumer"])]
    operation: Vec<Operation>,
    /// What a producer needs: Write, Describe and Create on the topics, and Write and Describe on
    /// the transactional ids
    #[arg(long, requires = "topic", conflicts_with = "deny_principal")]
    producer: bool,
    /// What a consumer needs: Read and Describe on the topics, and Read on the groups
    #[arg(long, requires_all = ["topic", "group"], conflicts_with = "deny_principal")]
    consumer: bool,
}

/// rpk splits a name at commas, but that of a group or a transactional ID may contain them.
#[allow(clippy::unnecessary_wraps, reason = "the form of a value parser")]
fn one_name(name: &str) -> Result<String, String> {
    if name.contains(',') {
        print_diagnostic(&format!(
            "warning: {name:?} is one name; repeat the flag for several"
        ));
    }
    Ok(name.to_owned())
}

fn operation(name: &str) -> Result<Operation, &'static str> {
    let is_named = |it: &Operation| format!("{it:?}").eq_ignore_ascii_case(&name.replace('_', ""));
    let found = Operation::ALL.iter().copied().find(is_named);
    found.ok_or("not an operation; see --help")
}

/// Accepts `*` or an IP address. A host name never matches, so a deny ACL would have no effect.
fn host(text: &str) -> Result<String, &'static str> {
    let is_valid = text == "*" || text.parse::<std::net::IpAddr>().is_ok();
    is_valid
        .then(|| text.to_owned())
        .ok_or("must be an IP address or *")
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct AclRow {
    resource_type: String,
    name: String,
    pattern_type: String,
    principal: String,
    host: String,
    operation: String,
    permission: String,
}

impl Row for AclRow {
    const COLUMNS: Columns<Self> = &[
        ("RESOURCE", |it| it.resource_type.clone()),
        ("NAME", |it| it.name.clone()),
        ("PATTERN", |it| it.pattern_type.clone()),
        ("PRINCIPAL", |it| it.principal.clone()),
        ("HOST", |it| it.host.clone()),
        ("OPERATION", |it| it.operation.clone()),
        ("PERMISSION", |it| it.permission.clone()),
    ];
}

fn to_row(acl: &AclCreation) -> AclRow {
    fn code_name<T: Debug>(code: i8, find: fn(i8) -> Option<T>) -> String {
        find(code).map_or(code.to_string(), |it| format!("{it:?}"))
    }
    AclRow {
        resource_type: code_name(acl.resource_type, Resource::from_code),
        name: acl.resource_name.to_string(),
        pattern_type: code_name(acl.resource_pattern_type, Pattern::from_code),
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        operation: code_name(acl.operation, Operation::from_code),
        permission: code_name(acl.permission_type, Permission::from_code),
    }
}

/// An ACL in words, with all that identifies it.
pub fn describe(acl: &AclCreation) -> String {
    let it = to_row(acl);
    format!(
        "{} {} on {} {} {:?} for {:?} from {}",
        it.permission,
        it.operation,
        it.pattern_type,
        it.resource_type,
        it.name,
        it.principal,
        it.host
    )
}

impl Acl {
    /// Runs the command.
    pub fn run(self) -> Running<'static> {
        Box::pin(self.execute())
    }

    async fn execute(self) -> Result<String, Failure> {
        // `--format help` only lists the output fields.
        if self.format == Format::Help {
            return help::<AclRow>();
        }
        let client = &mut self.connect.client();
        let acls = match &self.verb {
            Verb::List {
                resources,
                principal,
            } => list(client, resources, principal.as_deref()).await?,
            Verb::Add(grants) => {
                let acls = grants.acls()?;
                acls::create(client, &acls).await.map(|()| acls)?
            }
            Verb::Delete { grants, force } => delete(client, grants, *force).await?,
        };
        render(&acls.iter().map(to_row).collect::<Vec<_>>(), self.format)
    }
}

impl Resources {
    /// Returns one ACL per selected resource, with no principal yet.
    fn all(&self) -> Vec<AclCreation> {
        let cluster = Vec::from_iter(self.cluster.then(|| CLUSTER.to_owned()));
        let mut all = Vec::new();
        for (resource, names) in [
            (Resource::Topic, &self.topic),
            (Resource::Group, &self.group),
            (Resource::TransactionalId, &self.transactional_id),
            (Resource::Cluster, &cluster),
        ] {
            let acl = AclCreation::default().with_resource_type(resource.code());
            let acl = acl.with_resource_pattern_type(self.resource_pattern_type as i8);
            all.extend(
                names
                    .iter()
                    .map(|it| acl.clone().with_resource_name(str_bytes(it))),
            );
        }
        all
    }

    fn required(&self) -> Result<Vec<AclCreation>, Failure> {
        let reason = "name a resource with --topic, --group, --transactional-id or --cluster";
        (Some(self.all()).filter(|it| !it.is_empty())).ok_or(Failure::Usage(reason.to_owned()))
    }
}

impl Grants {
    /// The operations for a resource type: those of `--operation`, or those that `--producer` and
    /// `--consumer` imply.
    fn operations(&self, resource: i8) -> Vec<Operation> {
        use Operation::{All, Create, Describe, Read, Write};
        match (Resource::from_code(resource), self.producer, self.consumer) {
            (_, false, false) if self.operation.is_empty() => vec![All],
            (_, false, false) => self.operation.clone(),
            (Some(Resource::Topic), true, true) => vec![Read, Write, Describe, Create],
            (Some(Resource::Topic), true, _) => vec![Write, Describe, Create],
            (Some(Resource::Topic), ..) => vec![Read, Describe],
            (Some(Resource::TransactionalId), true, _) => vec![Write, Describe],
            (Some(Resource::Group), _, true) => vec![Read],
            _ => Vec::new(),
        }
    }

    fn has_principal(&self) -> bool {
        !self.allow_principal.is_empty() || !self.deny_principal.is_empty()
    }

    /// One ACL for each combination of resource, principal, host and operation.
    fn acls(&self) -> Result<Vec<AclCreation>, Failure> {
        if !self.has_principal() {
            let reason = "name a principal with --allow-principal or --deny-principal";
            return Err(Failure::Usage(reason.to_owned()));
        }
        let mut all = Vec::new();
        for resource in self.resources.required()? {
            for (permission, principals, hosts) in [
                (Permission::Allow, &self.allow_principal, &self.allow_host),
                (Permission::Deny, &self.deny_principal, &self.deny_host),
            ] {
                let clients = principals
                    .iter()
                    .flat_map(|it| hosts.iter().map(move |host| (it, host)));
                for (principal, host) in clients {
                    let acl = resource.clone().with_permission_type(permission.code());
                    let acl = acl
                        .with_principal(str_bytes(principal))
                        .with_host(str_bytes(host));
                    let operations = self.operations(acl.resource_type).into_iter();
                    all.extend(operations.map(|it| acl.clone().with_operation(it.code())));
                }
            }
        }
        Ok(all)
    }
}

fn resource_filter(acl: AclCreation) -> DescribeAclsRequest {
    acls::match_all()
        .with_resource_type_filter(acl.resource_type)
        .with_resource_name_filter(Some(acl.resource_name))
        .with_pattern_type_filter(acl.resource_pattern_type)
}

async fn list(
    client: &mut Client,
    resources: &Resources,
    principal: Option<&str>,
) -> Result<Vec<AclCreation>, Failure> {
    let mut filters: Vec<_> = resources.all().into_iter().map(resource_filter).collect();
    if filters.is_empty() {
        filters.push(acls::match_all());
    }
    let mut found = Vec::new();
    for filter in filters {
        let filter = filter.with_principal_filter(principal.map(str_bytes));
        found.extend(acls::list(client, filter).await?);
    }
    Ok(found)
}

async fn delete(
    client: &mut Client,
    grants: &Grants,
    force: bool,
) -> Result<Vec<AclCreation>, Failure> {
    let is_exact = grants.has_principal()
        || !grants.operation.is_empty()
        || grants.producer
        || grants.consumer;
    if !is_exact && !force {
        let reason = "name a principal, or pass --force to delete all ACLs of the resources";
        return Err(Failure::Usage(reason.to_owned()));
    }
    let acls = if is_exact {
        grants.acls()?
    } else {
        grants.resources.required()?
    };
    let filters = acls.into_iter().map(|acl| {
        DeleteAclsFilter::default()
            .with_resource_type_filter(acl.resource_type)
            .with_resource_name_filter(Some(acl.resource_name))
            .with_pattern_type_filter(acl.resource_pattern_type)
            .with_principal_filter(is_exact.then_some(acl.principal))
            .with_host_filter(is_exact.then_some(acl.host))
            .with_operation(if is_exact { acl.operation } else { ANY })
            .with_permission_type(if is_exact { acl.permission_type } else { ANY })
    });
    let request = DeleteAclsRequest::default().with_filters(filters.collect());
    let mut deleted = Vec::new();
    for result in client.call(None, |_| request).await?.filter_results {
        let context = || "DeleteAcls".to_owned();
        check_with_message(result.error_code, result.error_message.as_ref(), context)?;
        for matched in result.matching_acls {
            check_with_message(matched.error_code, matched.error_message.as_ref(), context)?;
            let acl = AclCreation::default().with_resource_type(matched.resource_type);
            let acl = acl
                .with_resource_name(matched.resource_name)
                .with_resource_pattern_type(matched.pattern_type);
            let acl = acl
                .with_principal(matched.principal)
                .with_host(matched.host);
            deleted.push(
                acl.with_operation(matched.operation)
                    .with_permission_type(matched.permission_type),
            );
        }
    }
    if deleted.is_empty() {
        let reason = "no ACL matches these options; see 'fencepost acl list'";
        return Err(Failure::Rejected(reason.to_owned()));
    }
    Ok(deleted)
}
