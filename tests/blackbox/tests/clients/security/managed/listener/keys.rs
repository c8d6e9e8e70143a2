//! The keys and tokens that a listener accepts, and how it gets the keys.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64};
use blackbox::process::{free_port, output};
use blackbox::wallclock::eventually;
use serde_json::{Value, json};

use super::super::kafka::{claims, jwt, start_kafka};
use super::super::{Mock, User, read_http, write_http};
use super::{Site, log_in};

/// Creates the key `name`, and returns its public key in DER.
fn generate(user: &User, name: &str, algorithm: &str) -> Vec<u8> {
    output(&mut user.openssl(&format!("genpkey -out {name} -algorithm {algorithm}"))).unwrap();
    let mut public = user.openssl(&format!("pkey -in {name} -pubout -outform DER"));
    public.output().unwrap().stdout
}

fn modulus(user: &User, name: &str, bits: usize) -> Vec<u8> {
    let der = generate(user, name, &format!("RSA -pkeyopt rsa_keygen_bits:{bits}"));
    // The exponent takes the last five bytes.
    der[der.len() - 5 - bits / 8..der.len() - 5].to_vec()
}

/// A key whose coordinates have `len` bytes. With `is_short`, one lacks a leading zero.
fn ec_key(user: &User, curve: &str, len: usize, is_short: bool) -> Value {
    loop {
        let der = generate(
            user,
            curve,
            &format!("EC -pkeyopt ec_paramgen_curve:{curve}"),
        );
        let (x, y) = der[der.len() - 2 * len..].split_at(len);
        if is_short == (x[0] == 0 || y[0] == 0) {
            let [x, y] = [x, y].map(|it| BASE64.encode(it.strip_prefix(&[0]).unwrap_or(it)));
            return json!({"kty": "EC", "kid": curve, "crv": curve, "x": x, "y": y});
        }
    }
}

fn sign(user: &User, key: &str, header: &Value, claims: &Value) -> String {
    let text = [header, claims]
        .map(|it| BASE64.encode(it.to_string()))
        .join(".");
    user.write("unsigned", &text);
    let (family, bits) = header["alg"].as_str().unwrap().split_at(2);
    let options = match family {
        "Ed" => String::new(),
        "PS" => format!(
            " -digest sha{bits} -pkeyopt rsa_padding_mode:pss -pkeyopt rsa_pss_saltlen:digest"
        ),
        _ => format!(" -digest sha{bits}"),
    };
    let command = format!("pkeyutl -sign -rawin -in unsigned -inkey {key}{options}");
    let mut signature = user.openssl(&command).output().unwrap().stdout;
    if family == "ES" {
        // From a DER sequence of two integers to fixed widths.
        let len = key[2..].parse::<usize>().unwrap().div_ceil(8);
        let integers = &signature[2 + usize::from(signature[1] > 127)..];
        let (r, s) = integers[2..].split_at(integers[1].into());
        let pad = |it: &[u8]| [&vec![0; len][..], it].concat().split_off(it.len());
        signature = [pad(r), pad(&s[2..])].concat();
    }
    format!("{text}.{}", BASE64.encode(signature))
}

fn with(mut object: Value, changes: &Value) -> Value {
    let changes = changes.as_object().unwrap().clone();
    object.as_object_mut().unwrap().extend(changes);
    object
}

fn publish_keys(site: &Site) {
    let user = &site.user;
    let (n, ed) = (modulus(user, "rsa", 2048), generate(user, "ed", "ed25519"));
    let rsa = |it: Value| {
        with(
            json!({"kty": "RSA", "n": BASE64.encode(&n), "e": "AQAB"}),
            &it,
        )
    };
    // The zeros make it as long as a strong key.
    let weak = [vec![0; 128], modulus(user, "weak", 1024)].concat();
    let keys = [
        rsa(json!({"kid": "rsa"})),
        rsa(json!({"kid": "padded", "n": STANDARD.encode(&n) + "\n"})),
        rsa(json!({"kid": "zero", "n": BASE64.encode([&[0][..], &n].concat())})),
        rsa(json!({"kid": "alg", "alg": "SHA256withRSA"})),
        rsa(json!({"kid": "use", "use": "other"})),
        rsa(json!({"kid": "weak", "n": BASE64.encode(weak)})),
        ec_key(user, "P-256", 32, true),
        ec_key(user, "P-384", 48, false),
        ec_key(user, "P-521", 66, true),
        json!({"kty": "OKP", "kid": "ed", "crv": "Ed25519", "x": BASE64.encode(&ed[12..])}),
    ];
    site.keys.lock().1 = json!({"keys": keys}).to_string();
}

async fn check_tokens(site: &Site) {
    let valid = claims("kafka", 600);
    let now = valid["iat"].as_u64().unwrap();
    let by_key = [
        ("rsa", json!({}), true),
        ("rsa", json!({"alg": "RS384"}), true),
        ("rsa", json!({"alg": "RS512"}), true),
        ("rsa", json!({"alg": "PS256"}), true),
        ("rsa", json!({"alg": "PS384"}), true),
        ("rsa", json!({"alg": "PS512"}), true),
        ("rsa", json!({"kid": "padded"}), true),
        ("rsa", json!({"kid": "zero"}), true),
        ("rsa", json!({"kid": "alg"}), true),
        ("P-256", json!({"alg": "ES256"}), true),
        ("P-384", json!({"alg": "ES384"}), true),
        ("P-521", json!({"alg": "ES512"}), true),
        ("ed", json!({"alg": "EdDSA"}), true),
        ("weak", json!({}), false),
        ("rsa", json!({"kid": "use"}), false),
        ("rsa", json!({"crit": ["x"], "x": 1}), false),
    ];
    let by_claim = [
        (
            json!({"aud": ["other", "kafka"], "nbf": now, "jti": "1"}),
            true,
        ),
        (json!({"iss": ["i"]}), false),
        (json!({"aud": [1, "kafka"]}), false),
        (json!({"jti": 1}), false),
        (json!({"nbf": "0"}), false),
        (json!({"iat": -1}), false),
        (json!({"iat": now + 601}), false),
        (json!({"nbf": now + 25, "exp": now + 24}), false),
    ];
    let by_key = by_key.map(|(key, header, is_valid)| (key, header, json!({}), is_valid));
    let by_claim = by_claim.map(|(claims, is_valid)| ("rsa", json!({}), claims, is_valid));
    let mut wrong = Vec::new();
    for (key, header, changes, is_valid) in by_key.into_iter().chain(by_claim) {
        let header = with(json!({"alg": "RS256", "kid": key}), &header);
        let token = sign(&site.user, key, &header, &with(valid.clone(), &changes));
        if log_in(&mut site.connect().await, "", &token).await.is_ok() != is_valid {
            wrong.push(format!("{header} {changes}"));
        }
        let other = BASE64.encode(claims("kafka", 900).to_string());
        let altered = token.replace(token.split('.').nth(1).unwrap(), &other);
        assert_eq!(
            log_in(&mut site.connect().await, "", &altered).await,
            Err(58)
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
#[ignore = "stage kafka: needs Apache Kafka and openssl"]
async fn keys_and_claims_are_validated_as_by_kafka() {
    let (site, ports) = (Site::new(""), [(); 2].map(|()| free_port().unwrap()));
    publish_keys(&site);
    let mut gateway = site.start().unwrap();
    check_tokens(&site).await;
    assert!(gateway.log().unwrap().contains("but it has 1024"));
    gateway.stop().unwrap();
    std::fs::remove_dir_all(site.user.home.path().join("data")).unwrap();

    site.user.write("jwks", &site.keys.lock().1);
    let jwks = format!("file:{}/jwks", site.user.home.path().display());
    let [internal, controller] = ports
        .each_ref()
        .map(|it| format!("127.0.0.1:{}", it.number()));
    let _kafka = start_kafka(&site.user, [&internal, &controller], &jwks);
    check_tokens(&site).await;
}

fn with_url(mut site: Site, url: &str) -> Site {
    site.secured = site.secured.with("sasl.oauthbearer.jwks.endpoint.url", url);
    site
}

fn accepts(site: &Site) -> bool {
    output(&mut site.list_topics(&jwt(&site.user, "kafka", 600))).is_ok()
}

#[test]
#[ignore = "stage security: needs openssl"]
fn startup_retries_the_endpoint_and_follows_redirects() {
    let site = Site::new("");
    let keys = site.keys.lock().clone();
    let issuer = Mock::start(move |mut stream, log| {
        let request = read_http(stream)?;
        log.lock().push(request.clone());
        let next = match request.split(' ').nth(1) {
            Some("/new") if log.lock().len() < 5 => {
                return write_http(stream, (503, String::new()));
            }
            Some("/new") => return write_http(stream, keys.clone()),
            Some("/old") => "/new",
            _ => "/loop",
        };
        write!(stream, "HTTP/1.1 301 X\r\nlocation: {next}\r\n\r\n")
    });
    let site = with_url(site, &format!("http://{}/old", issuer.address));
    let _gateway = site.start().unwrap();
    assert!(accepts(&site));

    let site = Site::new("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=100");
    let site = with_url(site, &format!("http://{}/loop", issuer.address));
    assert!(format!("{:#}", site.start().unwrap_err()).contains("redirects more than"));
}

#[test]
#[ignore = "stage security: needs openssl"]
fn key_file_is_rotated_without_a_restart() {
    let site = Site::new("");
    site.user.write("jwks", &site.keys.lock().1);
    let url = format!("file:{}/jwks", site.user.home.path().display());
    let site = with_url(site, &url);
    let gateway = site.start().unwrap();
    site.user.write("jwks", "{");
    eventually("the file is read", || {
        gateway.log().unwrap().contains("not JSON")
    });
    assert!(accepts(&site));
    site.user.write("jwks", &super::create_key(&site.user));
    eventually("the new key is used", || accepts(&site));
}
