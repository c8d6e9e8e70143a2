//! The broker configs for TLS, SASL and ACLs. Most are plain text in this table, because
//! `config::security` validates them only where they are in use.

use super::{Key, Kind, used};

const INT: Kind = Kind::Int {
    min: i32::MIN as i64,
    max: i32::MAX as i64,
};

/// `used` declares a key that takes effect, with its name, type, default and description.
pub(super) const KEYS: &[Key] = &[
    used(
        "ssl.keystore.location",
        Kind::Text,
        "",
        "The file with the broker's key and certificate chain. It is reloaded when it changes.",
    ),
    used(
        "ssl.keystore.type",
        Kind::Text,
        "JKS",
        "JKS, PKCS12 or PEM. The content of the file decides among these.",
    ),
    used(
        "ssl.keystore.password",
        Kind::Text,
        "",
        "The password of the key store.",
    ),
    used(
        "ssl.key.password",
        Kind::Text,
        "",
        "The password of the private key. Defaults to that of the key store.",
    ),
    used(
        "ssl.keystore.key",
        Kind::Text,
        "",
        "The private key in PEM, instead of a file.",
    ),
    used(
        "ssl.keystore.certificate.chain",
        Kind::Text,
        "",
        "The certificate chain in PEM, instead of a file.",
    ),
    used(
        "ssl.truststore.location",
        Kind::Text,
        "",
        "The file with the issuers of client certificates. It is reloaded when it changes.",
    ),
    used(
        "ssl.truststore.type",
        Kind::Text,
        "JKS",
        "As `ssl.keystore.type`.",
    ),
    used(
        "ssl.truststore.password",
        Kind::Text,
        "",
        "The password of the trust store.",
    ),
    used(
        "ssl.truststore.certificates",
        Kind::Text,
        "",
        "The trusted certificates in PEM, instead of a file.",
    ),
    used(
        "ssl.client.auth",
        Kind::Text,
        "none",
        "Whether client certificates are `required`, `requested` or not asked for (`none`). A \
         SASL_SSL listener uses this key only with its own prefix.",
    ),
    used(
        "ssl.principal.mapping.rules",
        Kind::Text,
        "DEFAULT",
        "Rules that turn the subject of a client certificate into a user name.",
    ),
    used(
        "ssl.enabled.protocols",
        Kind::Text,
        "TLSv1.2,TLSv1.3",
        "The allowed TLS versions. Older ones in the list are ignored.",
    ),
    used(
        "ssl.cipher.suites",
        Kind::Text,
        "",
        "The allowed cipher suites; all supported ones if empty. Only AES-GCM and ChaCha20 \
         suites with forward secrecy are supported.",
    ),
    used(
        "sasl.enabled.mechanisms",
        Kind::Text,
        "",
        "A list of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER. Kafka's default, GSSAPI, \
         is not supported.",
    ),
    used(
        "sasl.jaas.config",
        Kind::Text,
        "",
        "The PLAIN users. Usually set as `listener.name.NAME.plain.sasl.jaas.config`.",
    ),
    used(
        "sasl.oauthbearer.jwks.endpoint.url",
        Kind::Text,
        "",
        "The `https:`, `http:` or `file:` URL of the keys that sign tokens.",
    ),
    used(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        Kind::Text,
        "3600000",
        "The interval between loads of those keys.",
    ),
    used(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
        Kind::Text,
        "100",
        "The wait after a failed load. It doubles with each failure.",
    ),
    used(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
        Kind::Text,
        "10000",
        "The longest such wait, and the least time between loads for unknown key ids.",
    ),
    used(
        "sasl.oauthbearer.expected.issuer",
        Kind::Text,
        "",
        "The required `iss` claim of a token.",
    ),
    used(
        "sasl.oauthbearer.expected.audience",
        Kind::Text,
        "",
        "A list of audiences, one of which a token's `aud` claim must have.",
    ),
    used(
        "sasl.oauthbearer.allow.unverified.issuer",
        Kind::Text,
        "false",
        "Whether the expected issuer may be unset, which accepts any.",
    ),
    used(
        "sasl.oauthbearer.allow.unverified.audience",
        Kind::Text,
        "false",
        "Whether the expected audience may be unset, which accepts any.",
    ),
    used(
        "sasl.oauthbearer.sub.claim.name",
        Kind::Text,
        "sub",
        "The claim with the user name.",
    ),
    used(
        "sasl.oauthbearer.clock.skew.seconds",
        Kind::Text,
        "30",
        "The allowed difference between the clocks of the issuer and the broker.",
    ),
    used(
        "sasl.server.max.receive.size",
        INT,
        "524288",
        "The maximum size of a request before authentication. If it is not set, a listener without \
         OAUTHBEARER allows 16 KiB. It is never more than 8 MiB.",
    ),
    used(
        "connections.max.reauth.ms",
        Kind::Int {
            min: i64::MIN,
            max: i64::MAX,
        },
        "0",
        "How long a SASL session lasts before the client must authenticate again; 0 means no \
         limit.",
    ),
    used(
        "connection.failed.authentication.delay.ms",
        Kind::Int {
            min: 0,
            max: i32::MAX as i64,
        },
        "100",
        "The delay before the response to a failed SASL authentication.",
    ),
    used(
        "add.scram.file",
        Kind::Text,
        "",
        "A file of SCRAM users, which are created if the cluster has never had any. Specific to \
         Fencepost.",
    ),
    used(
        "authorizer.class.name",
        Kind::Text,
        "",
        "`org.apache.kafka.metadata.authorizer.StandardAuthorizer` enforces ACLs.",
    ),
    used(
        "super.users",
        Kind::Text,
        "",
        "Principals that ACLs do not restrict, separated by semicolons.",
    ),
    used(
        "allow.everyone.if.no.acl.found",
        Kind::Bool,
        "false",
        "Whether everyone may use a resource that no ACL covers.",
    ),
    used(
        "inter.broker.listener.name",
        Kind::Text,
        "",
        "The listener whose certificate the peer port uses; by default the first with TLS. If \
         it has no TLS, this broker connects to the others in plaintext.",
    ),
    used(
        "security.inter.broker.protocol",
        Kind::Text,
        "",
        "If it is PLAINTEXT or SASL_PLAINTEXT, this broker connects to the others in plaintext.",
    ),
    used(
        "admin.tls.enable",
        Kind::Bool,
        "false",
        "Whether the admin port serves HTTPS, with the `ssl.*` keys or those with the prefix \
         `listener.name.admin_port.`.",
    ),
    used(
        "admin.read.token.file",
        Kind::Text,
        "",
        "A file of read-only tokens for the admin port, one per line. It is reloaded when it \
         changes.",
    ),
    used(
        "admin.anonymous.access.enable",
        Kind::Bool,
        "false",
        "Whether an admin port without a token shows record contents and accepts actions even \
         though `authorizer.class.name` is set.",
    ),
    used(
        "admin.oidc.issuer",
        Kind::Text,
        "",
        "The URL of the OpenID Connect provider through which people sign in to the admin port.",
    ),
    used(
        "admin.oidc.client.id",
        Kind::Text,
        "",
        "The console's client ID at that provider. Without it, only bearer tokens are accepted.",
    ),
    used(
        "admin.oidc.client.secret.file",
        Kind::Text,
        "",
        "A file with that client's secret, if it has one. It is reloaded when it changes.",
    ),
    used(
        "admin.oidc.audience",
        Kind::Text,
        "",
        "The audiences, one of which a bearer token must have. Required with an issuer.",
    ),
    used(
        "admin.oidc.scopes",
        Kind::Text,
        "",
        "The scopes to request. By default, those of `profile`, `email`, `groups` and \
         `offline_access` that the provider lists.",
    ),
    used(
        "admin.oidc.roles.claim",
        Kind::Text,
        "groups",
        "The claim whose values give the roles. It can be a path, such as `realm_access.roles`.",
    ),
    used(
        "admin.oidc.role.viewer",
        Kind::Text,
        "",
        "The values that let someone see transactions and offsets.",
    ),
    used(
        "admin.oidc.role.reader",
        Kind::Text,
        "",
        "The values that let someone see records too.",
    ),
    used(
        "admin.oidc.role.operator",
        Kind::Text,
        "",
        "The values that let someone act too.",
    ),
    used(
        "admin.oidc.max.age.ms",
        Kind::Int {
            min: 1000,
            max: 86_400_000,
        },
        "900000",
        "How long a role holds after the provider has stated it. Sessions are renewed within that \
         time, and older bearer tokens are refused.",
    ),
];
