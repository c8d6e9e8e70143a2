//! Access control lists, evaluated as in Kafka's `StandardAuthorizer`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The name of the cluster resource.
pub const CLUSTER: &str = "kafka-cluster";
const WILDCARD: &str = "*";
const EVERY_USER: &str = "User:*";

/// Defines an enum whose variants have Kafka's codes.
macro_rules! coded {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $code:literal),* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[non_exhaustive]
        #[allow(missing_docs, reason = "the variants are Kafka's")]
        pub enum $name { $($variant = $code),* }

        impl $name {
            /// Every variant.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its code on the wire.
            pub fn code(self) -> i8 {
                self as i8
            }

            /// `None` for an unknown code, and for those that only filters use.
            pub fn from_code(code: i8) -> Option<Self> {
                Self::ALL.iter().copied().find(|it| it.code() == code)
            }
        }
    };
}

coded! {
    /// The type of resource that an ACL applies to.
    Resource {
        Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7
    }
}
coded! {
    /// How an ACL's name is compared.
    Pattern { Literal = 3, Prefixed = 4 }
}
coded! {
    /// The operation that an ACL allows or denies.
    Operation {
        All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8,
        ClusterAction = 9, DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12,
        CreateTokens = 13, DescribeTokens = 14, TwoPhaseCommit = 15
    }
}
coded! {
    /// Whether an ACL allows or denies.
    Permission { Deny = 2, Allow = 3 }
}

/// One ACL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are Kafka's")]
pub struct Acl {
    pub resource: Resource,
    pub name: String,
    pub pattern: Pattern,
    pub principal: String,
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

impl Acl {
    /// Validates an ACL given in its wire representation.
    ///
    /// # Errors
    /// A message that names the invalid field.
    pub fn new(
        (resource, name, pattern): (i8, &str, i8),
        (principal, host): (&str, &str),
        (operation, permission): (i8, i8),
    ) -> Result<Self, &'static str> {
        let resource = Resource::from_code(resource).ok_or("invalid resource type")?;
        if name.is_empty() {
            return Err("the resource name is empty");
        }
        if resource == Resource::Cluster && name != CLUSTER {
            return Err("the name of the cluster resource must be kafka-cluster");
        }
        if !principal.contains(':') {
            return Err("a principal must be TYPE:NAME, such as User:alice");
        }
        Ok(Self {
            resource,
            name: name.to_owned(),
            pattern: Pattern::from_code(pattern).ok_or("invalid pattern type")?,
            principal: principal.to_owned(),
            host: host.to_owned(),
            operation: Operation::from_code(operation).ok_or("invalid operation")?,
            permission: Permission::from_code(permission).ok_or("invalid permission type")?,
        })
    }

    /// Whether its pattern matches the resource `name`.
    pub fn covers(&self, name: &str) -> bool {
        match self.pattern {
            Pattern::Literal => self.name == name || self.name == WILDCARD,
            Pattern::Prefixed => name.starts_with(&self.name),
        }
    }

    /// Whether the ACL applies to `operation` from `host`. Only an Allow implies other operations.
    fn applies_to(&self, operation: Operation, host: Option<IpAddr>) -> bool {
        use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let is_implied = matches!(
            (self.operation, operation),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
        let is_host = |host: IpAddr| {
            let acl_host = self.host.parse::<IpAddr>();
            acl_host.is_ok_and(|acl_host| acl_host.to_canonical() == host.to_canonical())
        };
        ([All, operation].contains(&self.operation)
            || (is_implied && self.permission == Permission::Allow))
            && (self.host == WILDCARD || host.is_some_and(is_host))
    }
}

/// A principal, such as `User:alice`, and its address.
pub type Client<'a> = (&'a str, Option<IpAddr>);

/// The ACLs of one pattern, by principal.
type AclsByPrincipal = BTreeMap<String, Vec<Acl>>;

/// The ACLs of one resource type.
#[derive(Debug, Default)]
struct Patterns {
    literal: BTreeMap<String, AclsByPrincipal>,
    prefixed: BTreeMap<String, AclsByPrincipal>,
    /// The lengths of the keys in `prefixed`. A lookup tries only prefixes of these lengths.
    prefix_lengths: BTreeSet<usize>,
}

impl Patterns {
    fn covering(&self, name: &str) -> impl Iterator<Item = &AclsByPrincipal> {
        let lengths = self.prefix_lengths.range(..=name.len());
        let prefixed = lengths.filter_map(|len| self.prefixed.get(name.get(..*len)?));
        let literal = [name, WILDCARD].map(|name| self.literal.get(name));
        literal.into_iter().flatten().chain(prefixed)
    }

    fn all(&self) -> impl Iterator<Item = &AclsByPrincipal> {
        self.literal.values().chain(self.prefixed.values())
    }
}

fn applicable_acls<'a>(
    by_principal: &'a AclsByPrincipal,
    (principal, host): Client<'_>,
    operation: Operation,
) -> impl Iterator<Item = &'a Acl> + use<'a> {
    let client_acls = [principal, EVERY_USER].map(|principal| by_principal.get(principal));
    let acls = client_acls.into_iter().flatten().flatten();
    acls.filter(move |acl| acl.applies_to(operation, host))
}

/// ACLs, indexed so that a lookup does not scan them all.
#[derive(Debug, Default)]
pub struct Acls(BTreeMap<Resource, Patterns>);

impl FromIterator<Acl> for Acls {
    fn from_iter<T: IntoIterator<Item = Acl>>(acls: T) -> Self {
        let mut all = Self::default();
        for acl in acls {
            let patterns = all.0.entry(acl.resource).or_default();
            let by_name = match acl.pattern {
                Pattern::Literal => &mut patterns.literal,
                Pattern::Prefixed => {
                    patterns.prefix_lengths.insert(acl.name.len());
                    &mut patterns.prefixed
                }
            };
            let by_principal = by_name.entry(acl.name.clone()).or_default();
            by_principal
                .entry(acl.principal.clone())
                .or_default()
                .push(acl);
        }
        all
    }
}

impl Acls {
    /// Every ACL. Those of one pattern are adjacent.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        let by_principal = self.0.values().flat_map(Patterns::all);
        by_principal.flat_map(BTreeMap::values).flatten()
    }

    /// Whether the ACLs allow an operation; `None` if no ACL of any principal covers the resource.
    pub fn decide(
        &self,
        client: Client<'_>,
        operation: Operation,
        (resource, name): (Resource, &str),
    ) -> Option<bool> {
        let mut decision = None;
        for by_principal in self.0.get(&resource)?.covering(name) {
            let is_allowed = decision.get_or_insert(false);
            for acl in applicable_acls(by_principal, client, operation) {
                if acl.permission == Permission::Deny {
                    return Some(false);
                }
                *is_allowed = true;
            }
        }
        decision
    }

    /// Whether an ACL allows the operation on some resource of a type, and none denies it there.
    pub fn allow_some(&self, client: Client<'_>, operation: Operation, resource: Resource) -> bool {
        let by_principal = self.0.get(&resource).into_iter().flat_map(Patterns::all);
        let mut acls =
            by_principal.flat_map(|by_principal| applicable_acls(by_principal, client, operation));
        acls.any(|acl| {
            // Probe with a name that this ACL covers but no narrower ACL does, assuming that no
            // ACL's name contains NUL.
            let name = match (acl.pattern, &*acl.name) {
                (Pattern::Literal, WILDCARD) => "\0".to_owned(),
                (Pattern::Literal, name) => name.to_owned(),
                (Pattern::Prefixed, prefix) => format!("{prefix}\0"),
            };
            self.decide(client, operation, (resource, &name)) == Some(true)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    const NAMES: &[&str] = &["*", "f", "fo", "foo", "fooa", "foobar", "g", "é"];

    fn acl() -> impl Strategy<Value = Acl> {
        let client = (
            select(&["User:a", "User:b", "User:*"][..]),
            select(&["*", "::1", "10.0.0.1"][..]),
        );
        let access = (select(&[2_i8, 3, 4, 8][..]), 2..=3_i8);
        ((2..=3_i8, select(NAMES), 3..=4_i8), client, access)
            .prop_map(|(resource, client, access)| Acl::new(resource, client, access).unwrap())
    }

    /// Evaluates the ACLs by a linear scan, for `User:a` on 10.0.0.1.
    fn naive(acls: &[Acl], operation: i8, name: &str) -> Option<bool> {
        let covering = acls
            .iter()
            .filter(|it| it.resource.code() == 2 && it.covers(name));
        let covering: Vec<_> = covering.collect();
        let has = |permission: i8, operations: &[i8]| {
            let mut acl_host = covering
                .iter()
                .filter(|it| it.principal != "User:b" && it.host != "::1");
            acl_host.any(|it| {
                it.permission.code() == permission && operations.contains(&it.operation.code())
            })
        };
        let allowing: &[i8] = if operation == 8 {
            &[2, 3, 4, 8]
        } else {
            &[2, operation]
        };
        (!covering.is_empty()).then(|| !has(2, &[2, operation]) && has(3, allowing))
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn indexed_lookup_matches_linear_scan(acls in proptest::collection::vec(acl(), 0..16)) {
            let index: Acls = acls.iter().cloned().collect();
            let client = ("User:a", "::ffff:10.0.0.1".parse().ok());
            let longer = NAMES.iter().map(|name| format!("{name}~"));
            let names: Vec<String> = NAMES.iter().map(ToString::to_string).chain(longer).collect();
            let names = [names, vec!["other".to_owned()]].concat();
            for code in [3, 4, 8] {
                let operation = Operation::from_code(code).unwrap();
                for name in &names {
                    let decided = index.decide(client, operation, (Resource::Topic, name));
                    prop_assert_eq!(decided, naive(&acls, code, name));
                }
            }
            let some = names.iter().any(|name| naive(&acls, 4, name) == Some(true));
            prop_assert_eq!(index.allow_some(client, Operation::Write, Resource::Topic), some);
            prop_assert_eq!(index.iter().count(), acls.len());
        }
    }
}
