//! Kafka's own Java classes whose behavior Fencepost has built in.

const PACKAGE: &str = "org.apache.kafka.common.security.";
const VALIDATOR_HANDLERS: &[&str] = &[
    "oauthbearer.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
];
/// The classes of each key.
const BUILT_IN: &[(&str, &[&str])] = &[
    ("sasl.server.callback.handler.class", VALIDATOR_HANDLERS),
    (
        "plain.sasl.server.callback.handler.class",
        &["plain.internals.PlainServerCallbackHandler"],
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        &[
            "oauthbearer.BrokerJwtValidator",
            "oauthbearer.DefaultJwtValidator",
        ],
    ),
    (
        "principal.builder.class",
        &["authenticator.DefaultKafkaPrincipalBuilder"],
    ),
    ("ssl.engine.factory.class", &["ssl.DefaultSslEngineFactory"]),
];

/// The key for which a class is built in, without a listener's prefix.
pub(super) fn key_of(class: &str) -> Option<&'static str> {
    let class = class.strip_prefix(PACKAGE)?;
    let row = BUILT_IN.iter().find(|it| it.1.contains(&class));
    row.map(|it| it.0)
}
