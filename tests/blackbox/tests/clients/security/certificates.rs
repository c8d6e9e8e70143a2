//! Certificates of every kind that a trust store must admit or reject.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

/// `issue NAME COMMON_NAME ISSUER OPTIONS...` writes `NAME.key`, `NAME.crt`, and `NAME.pem` with
/// both and the issuer's certificate. The issuer `-` makes it self-signed.
const SCRIPT: &str = r#"
    set -e
    issue() {
        name=$1 subject=/CN=$2 issuer=$3 by=
        shift 3
        [ $issuer = - ] || by="-CA $issuer.crt -CAkey $issuer.key"
        openssl req -x509 -config /dev/null -nodes -days 2 -subj $subject $by \
            -newkey ec -pkeyopt ec_paramgen_curve:${curve:-P-256} \
            -keyout $name.key -out $name.crt "$@"
        cat $name.key $name.crt ${by:+$issuer.crt} > $name.pem
    }
    ca="-addext basicConstraints=critical,CA:TRUE"
    leaf="-addext basicConstraints=CA:FALSE"
    host="-addext subjectAltName=DNS:localhost"
    # Before OpenSSL 3.2, a certificate without extensions is of version 1.
    v1=$(openssl req -help 2>&1 | grep -o -e -x509v1 | head -n 1)

    issue ca ca - $ca
    issue broker broker ca $leaf $host
    issue client client ca $leaf
    issue intermediate intermediate ca $ca
    issue absent-ca absent-ca - $ca
    issue impostor ca - $ca
    issue constrained constrained - $ca -addext 'nameConstraints=permitted;DNS:example.com'
    curve=P-384
    issue p384-ca p384-ca - $ca
    curve=P-521
    issue p521-ca p521-ca - $ca
    issue p521 client ca $leaf
    curve=

    issue own-ca own-ca - $ca
    issue own-leaf own-leaf - $leaf
    issue own-keytool own-keytool - -addext subjectKeyIdentifier=hash
    issue own-no-signing own-no-signing - $ca -addext keyUsage=digitalSignature
    issue own-issued own-issued absent-ca $leaf
    issue own-v1 own-v1 absent-ca $v1
    for own in leaf keytool no-signing issued v1; do
        issue by-own-$own admin own-$own $leaf $host
    done
    issue no-signing no-signing ca $ca -addext keyUsage=digitalSignature
    issue by-no-signing admin no-signing $leaf
    issue by-client admin client $leaf
    issue sibling own-issued absent-ca $leaf

    issue v1 localhost ca $v1
    issue v1-root v1-root - $v1
    issue by-v1-root client v1-root $leaf
    issue v1-by-intermediate client intermediate $v1
    issue v1-by-client admin client $v1
    issue v1-by-impostor localhost impostor $v1
    issue v1-by-constrained localhost constrained $v1
    issue by-v1 admin v1 $leaf
    issue p384-sha512 client p384-ca $leaf -sha512
    issue p256-sha512 client ca $leaf -sha512
    for bits in 256 384 512; do
        issue p521-sha$bits client p521-ca $leaf -sha$bits
    done
    issue sha512-by-impostor client impostor $leaf -sha512
    issue sha224 client ca $leaf -sha224
    issue for-servers client ca $leaf -addext extendedKeyUsage=serverAuth
    issue named localhost - $ca
    issue other-host localhost ca $leaf -addext subjectAltName=DNS:example.com

    # A certificate without its key: OpenSSL compares only the public half, which is copied here.
    der() { openssl ec -in $1.key -outform DER; }
    { der client | head -c 39; der own-v1 | tail -c +40; } | openssl ec -inform DER -out stolen.key
    cp own-v1.crt stolen.crt
    cat stolen.key stolen.crt > stolen.pem

    cat ca.crt p384-ca.crt p521-ca.crt v1-root.crt constrained.crt named.crt own-*.crt > trust.pem
    openssl x509 -in v1.crt -noout -text | grep -q 'Version: 1'
"#;

pub(super) struct Certificates(TempDir);

impl Certificates {
    pub(super) fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        this.shell(SCRIPT);
        this
    }

    /// Runs a script in their directory, and returns its output.
    pub(super) fn shell(&self, script: &str) -> String {
        let mut shell = Command::new("sh");
        let output = shell.args(["-c", script]).current_dir(&self.0).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Writes a file from lines that are separated by `|`. `@` stands for the directory.
    pub(super) fn properties(&self, lines: &str) -> String {
        let text = lines.replace('|', "\n").replace('@', &self.path(""));
        fs::write(self.path("test.properties"), text).unwrap();
        self.path("test.properties")
    }

    /// The arguments of a command that connects with TLS and these properties.
    pub(super) fn command(&self, command: &str, address: &str, lines: &str) -> String {
        let file = self.properties(&format!("security.protocol=SSL|{lines}"));
        format!("{command} -b {address} --command-config {file}")
    }
}
