//! DescribeUserScramCredentials (key 50) and AlterUserScramCredentials (key 51), version 0.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::volume::format::Credential;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response as altered;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};

use super::shared::failed::{failed, or_storage_error};
use super::text;
use crate::broker::Broker;
use crate::protocol::api::{AnyRequest, AnyResponse, Staged};
use crate::protocol::scram::{ITERATIONS, Scram};

type Credentials = BTreeSet<Credential>;
type Rejection = (ResponseError, &'static str);
/// A mechanism's code, and its new credential or `None` to delete it.
type Change<'a> = (i8, Option<&'a ScramCredentialUpsertion>);

const NOT_FOUND: Rejection = (
    ResponseError::ResourceNotFound,
    "The credential does not exist.",
);
const DUPLICATE: Rejection = (
    ResponseError::DuplicateResource,
    "The user is named more than once.",
);
/// The maximum length of a user name or salt.
const LEN_MAX: usize = 1024;

pub(crate) fn describe(
    broker: &Broker,
    request: &kp::DescribeUserScramCredentialsRequest,
) -> Staged<AnyResponse> {
    let credentials = broker
        .node()
        .and_then(|it| it.security().credentials.clone());
    let credentials = credentials.unwrap_or_default();
    let mut is_repeated = BTreeMap::new();
    for user in request.users.iter().flatten() {
        is_repeated.insert(&*user.name, is_repeated.contains_key(&*user.name));
    }
    if is_repeated.is_empty() {
        is_repeated.extend(credentials.iter().map(|it| (&*it.user, false)));
    }
    let results = is_repeated.into_iter().map(|(user, is_repeated)| {
        let infos = Scram::ALL.into_iter().filter_map(|scram| {
            let iterations = Credential::find(&credentials, user, scram.name())?.iterations;
            let info = CredentialInfo::default().with_mechanism(scram.code());
            Some(info.with_iterations(iterations.cast_signed()))
        });
        let infos: Vec<_> = infos.filter(|_| !is_repeated).collect();
        let error = (infos.is_empty()).then_some(if is_repeated { DUPLICATE } else { NOT_FOUND });
        DescribeUserScramCredentialsResult::default()
            .with_user(text(user))
            .with_error_code(error.map_or(0, |it| it.0.code()))
            .with_error_message(error.map(|it| text(it.1)))
            .with_credential_infos(infos)
    });
    let response = kp::DescribeUserScramCredentialsResponse::default();
    let response = response.with_results(results.collect());
    Staged::Now(AnyResponse::DescribeUserScramCredentials(Box::new(
        response,
    )))
}

pub(crate) fn alter(
    broker: &Arc<Broker>,
    body: Box<kp::AlterUserScramCredentialsRequest>,
) -> Staged<AnyResponse> {
    let request = AnyRequest::AlterUserScramCredentials(body.clone());
    let Some(node) = broker.node().cloned() else {
        let reason = "This broker has no volume.";
        return Staged::Now(failed(&request, ResponseError::SecurityDisabled, reason));
    };
    let edit = move |credentials: &mut Credentials| {
        let deletions = (body.deletions.iter()).map(|it| (&it.name, (it.mechanism, None)));
        let upsertions = (body.upsertions.iter()).map(|it| (&it.name, (it.mechanism, Some(it))));
        let mut by_user: BTreeMap<&str, Vec<Change<'_>>> = BTreeMap::new();
        for (user, change) in deletions.chain(upsertions) {
            by_user.entry(user).or_default().push(change);
        }
        let results = by_user.into_iter().map(|(user, changes)| {
            let error = apply(credentials, user, &changes).err();
            altered::AlterUserScramCredentialsResult::default()
                .with_user(text(user))
                .with_error_code(error.map_or(0, |it| it.0.code()))
                .with_error_message(error.map(|it| text(it.1)))
        });
        let response = kp::AlterUserScramCredentialsResponse::default();
        AnyResponse::AlterUserScramCredentials(Box::new(response.with_results(results.collect())))
    };
    Staged::Later(Box::pin(async move {
        or_storage_error(&request, node.change_credentials(edit).await)
    }))
}

/// Applies all changes of a user, or none.
fn apply(
    credentials: &mut Credentials,
    user: &str,
    changes: &[Change<'_>],
) -> Result<(), Rejection> {
    if user.is_empty() || user.len() > LEN_MAX {
        let reason = "A user name must have 1 to 1024 bytes.";
        return Err((ResponseError::UnacceptableCredential, reason));
    }
    let mut planned = BTreeMap::new();
    for (code, upsertion) in changes {
        let unknown = (
            ResponseError::UnsupportedSaslMechanism,
            "Unknown SCRAM mechanism.",
        );
        let scram = Scram::from_code(*code).ok_or(unknown)?;
        let new = upsertion.map(|it| credential(scram, it)).transpose()?;
        let old = Credential::find(credentials, user, scram.name()).cloned();
        if planned.insert(scram, (old, new)).is_some() {
            return Err(DUPLICATE);
        }
    }
    if planned.values().any(|it| matches!(it, (None, None))) {
        return Err(NOT_FOUND);
    }
    for (old, new) in planned.into_values() {
        if let Some(old) = old {
            credentials.remove(&old);
        }
        credentials.extend(new);
    }
    Ok(())
}

fn credential(scram: Scram, upsertion: &ScramCredentialUpsertion) -> Result<Credential, Rejection> {
    let unacceptable = |reason| Err((ResponseError::UnacceptableCredential, reason));
    let mut credential = Credential::blank(&upsertion.name, scram.name());
    credential.iterations = upsertion.iterations.cast_unsigned();
    if !ITERATIONS.contains(&credential.iterations) {
        return unacceptable("The iterations must be 4096 to 16384.");
    }
    if upsertion.salted_password.len() != scram.key_len()
        || !(1..=LEN_MAX).contains(&upsertion.salt.len())
    {
        return unacceptable("The salt or the salted password has an invalid length.");
    }
    let [client_key, server_key] = scram.keys(&upsertion.salted_password);
    credential.salt = upsertion.salt.to_vec();
    (credential.stored_key, credential.server_key) = (scram.hash(&client_key), server_key);
    Ok(credential)
}
