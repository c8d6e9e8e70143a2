//! The volume and the SCRAM challenges reveal no secrets or user names to outsiders.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::raw::RawClient;
use blackbox::secured::Secured;

use super::{codes, n};

fn scram() -> Secured {
    let secured = Secured::new(&["SASL_PLAINTEXT"], &["ann"]);
    (secured.with("sasl.enabled.mechanisms", "SCRAM-SHA-256")).with("journal.reserved.bytes", "0")
}

fn start(data: &Path, secured: &Secured, id: u8) -> Gateway {
    let options = GatewayOptions {
        overrides: secured.overrides(),
        args: vec!["--broker-id".to_owned(), id.to_string()],
        ..GatewayOptions::default()
    };
    Gateway::start(data, &options).unwrap()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

async fn set_user(gateway: &Gateway, name: &str, salt: &'static str, iterations: i32) {
    let request = request!(AlterUserScramCredentialsRequest: upsertions[name = n(name),
        mechanism = 1, iterations = iterations, salt = salt.into(),
        salted_password = vec![salt.as_bytes()[0]; 32].into()]);
    let mut admin = RawClient::connect(gateway.address()).await.unwrap();
    assert_eq!(codes(&admin.call(&request, 0).await.unwrap()), [0; 0]);
}

/// The salt and the iteration count that a user is challenged with.
async fn challenge(secured: &Secured, user: &str) -> String {
    let mut client = RawClient::connect(secured.address("SASL_PLAINTEXT"))
        .await
        .unwrap();
    let handshake = request!(SaslHandshakeRequest: mechanism = n("SCRAM-SHA-256"));
    assert_eq!(client.call(&handshake, 1).await.unwrap().error_code, 0);
    let first = request!(SaslAuthenticateRequest: auth_bytes = format!("n,,n={user},r=x").into());
    let text = client.call(&first, 2).await.unwrap().auth_bytes;
    let (_nonce, rest) = str::from_utf8(&text).unwrap().split_once(',').unwrap();
    rest.to_owned()
}

#[tokio::test]
async fn the_challenge_of_an_unknown_user_survives_other_users_restarts_and_brokers() {
    let (dir, [one, two]) = (tempfile::tempdir().unwrap(), [scram(), scram()]);
    let data = dir.path().join("data");
    let mut first = start(&data, &one, 0);
    set_user(&first, "bob", "0123456789abcdef", 8192).await;
    let unknown = challenge(&one, "nobody").await;
    assert!(unknown.ends_with(",i=8192"), "{unknown}");
    assert_eq!(unknown.len(), challenge(&one, "bob").await.len());
    assert_ne!(unknown, challenge(&one, "no-one").await);
    set_user(&first, "bob", "another-salt", 4096).await;
    assert_eq!(challenge(&one, "nobody").await, unknown);
    set_user(&first, "abe", "first-in-order", 5000).await;
    assert_eq!(challenge(&one, "nobody").await, unknown);
    first.stop().unwrap();
    first.restart().unwrap();
    assert_eq!(challenge(&one, "nobody").await, unknown);
    let _second = start(&data, &two, 1);
    assert_eq!(challenge(&two, "nobody").await, unknown);
}

#[tokio::test]
async fn a_volume_with_users_and_no_valid_decoy_gets_a_random_one_at_startup() {
    let (dir, secured) = (tempfile::tempdir().unwrap(), scram());
    let data = dir.path().join("data");
    let (mut gateway, decoy) = (
        start(&data, &secured, 0),
        data.join("__cluster/security/decoy.json"),
    );
    set_user(&gateway, "bob", "0123456789abcdef", 4096).await;
    let mut seen = vec![challenge(&secured, "nobody").await];
    for content in [None, Some("corrupt")] {
        gateway.stop().unwrap();
        content
            .map_or_else(|| fs::remove_file(&decoy), |it| fs::write(&decoy, it))
            .unwrap();
        gateway.restart().unwrap();
        let unknown = challenge(&secured, "nobody").await;
        assert!(
            !seen.contains(&unknown) && mode(&decoy) == 0o600,
            "{content:?}"
        );
        seen.push(unknown);
    }
}

/// A file that is private now, and whose mode never changed, was created private.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn files_with_secrets_are_private_from_their_creation() {
    use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

    let (dir, secured) = (tempfile::tempdir().unwrap(), scram());
    let data = dir.path().join("data");
    let first = start(&data, &secured, 0);
    let watch = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
    for path in ["__cluster/owners/controller", "__cluster"] {
        let flags = WatchFlags::ATTRIB | WatchFlags::CREATE;
        inotify::add_watch(&watch, data.join(path), flags).unwrap();
    }
    set_user(&first, "bob", "salt", 4096).await;
    let _second = start(&data, &scram(), 1);
    for name in ["security/credentials.json", "secret.json"] {
        assert_eq!(mode(&data.join("__cluster").join(name)), 0o600, "{name}");
    }
    let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
    let (mut reader, mut temporary) = (inotify::Reader::new(&watch, &mut buffer), 0);
    while let Ok(event) = reader.next() {
        assert_eq!(
            event.events() & !ReadFlags::ISDIR,
            ReadFlags::CREATE,
            "{event:?}"
        );
        temporary += usize::from(event.file_name().unwrap().to_bytes().starts_with(b"t-"));
    }
    assert!(
        temporary >= 2,
        "the files were created in another directory"
    );
}

#[test]
fn only_a_new_data_directory_is_closed_to_other_users() {
    let dir = tempfile::tempdir().unwrap();
    let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
    let mode_after_start = |data: &Path| {
        start(data, &scram(), 0).stop().unwrap();
        mode(data)
    };
    let data = dir.path().join("missing");
    assert_eq!(mode_after_start(&data) & 0o007, 0);
    set(&data, 0o755).unwrap();
    assert_eq!(mode_after_start(&data), 0o755);
    for (before, after) in [(0o755, 0o750), (0o777, 0o777)] {
        let mount = dir.path().join(format!("{before:o}"));
        fs::create_dir_all(mount.join("lost+found")).unwrap();
        set(&mount, before).unwrap();
        assert_eq!(mode_after_start(&mount), after);
    }
}

#[tokio::test]
async fn the_value_of_a_sensitive_dynamic_config_is_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let gateway = start(&data, &scram(), 0);
    let mut admin = RawClient::connect(gateway.address()).await.unwrap();
    for (key, expected) in [("plugin.password", &[][..]), ("ssl.key.password", &[42])] {
        let set = request!(IncrementalAlterConfigsRequest: resources[resource_type = 4,
            resource_name = n("0"), configs[name = n(key), value = Some(n("s3cret"))]]);
        assert_eq!(codes(&admin.call(&set, 1).await.unwrap()), expected);
    }
    let describe = request!(DescribeConfigsRequest: resources[resource_type = 4,
        resource_name = n("0"), configuration_keys = Some(vec![n("plugin.password")])]);
    let shown = &admin.call(&describe, 4).await.unwrap().results[0].configs[0];
    assert!(shown.is_sensitive && shown.value.is_none(), "{shown:?}");
    let stored = fs::read_to_string(data.join("__cluster/cluster.json")).unwrap();
    assert!(
        stored.contains("plugin.password") && !stored.contains("s3cret"),
        "{stored}"
    );
}
