//! People sign in to the console through a real OpenID Connect provider.

mod roles;
mod sessions;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use blackbox::cluster::TOKEN;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http::{self, Response, encoded};
use blackbox::process::{Port, Process, cache_dir, free_port, repository};
use blackbox::wallclock::eventually;
use serde_json::Value;
use tempfile::TempDir;

const CLIENT_SECRET: &str = "s3cret+/ %:";

/// A provider, which starts when it knows the consoles' addresses.
struct Provider {
    port: Port,
    process: Option<Process>,
    dir: TempDir,
}

impl Provider {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("secret"), format!("{CLIENT_SECRET}\r\n")).unwrap();
        fs::write(dir.path().join("token"), TOKEN).unwrap();
        Self {
            port: free_port().unwrap(),
            process: None,
            dir,
        }
    }

    fn address(&self) -> String {
        format!("localhost:{}", self.port.number())
    }

    /// For a client without a secret.
    fn settings(&self) -> Vec<String> {
        let settings = [
            &format!("issuer=http://{}", self.address()),
            "client.id=public",
            "audience=fencepost",
            "role.viewer=viewers",
            "role.reader=[\"readers\",\"CN=a,DC=b\"]",
            "role.operator=root,operators",
        ];
        settings.map(|it| format!("admin.oidc.{it}")).into()
    }

    fn options(&self, further: &[&str]) -> GatewayOptions {
        let dir = self.dir.path().display();
        let mut overrides = self.settings();
        overrides[1] = overrides[1].replace("public", "console");
        overrides.push(format!("admin.oidc.client.secret.file={dir}/secret"));
        overrides.push(format!("admin.token.file={dir}/token"));
        overrides.extend(further.iter().map(|it| (*it).to_owned()));
        GatewayOptions {
            overrides,
            ..GatewayOptions::default()
        }
    }

    fn broker(&self, further: &[&str]) -> Gateway {
        Gateway::start(&self.dir.path().join("data"), &self.options(further)).unwrap()
    }

    fn start(&mut self, consoles: &[&str]) {
        let mut node = Command::new("node");
        node.env(
            "NODE_PATH",
            cache_dir().join("clients/browser/node_modules"),
        );
        node.arg(repository().join("tests/clients/browser/provider.js"));
        node.arg(self.port.number().to_string());
        node.args((consoles.iter()).map(|it| format!("http://{it}/ui/sign-in/callback")));
        let mut child = node
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        self.process = Some(Process::new(child));
        assert!(lines.any(|it| it.unwrap() == "listening"));
        // It logs notices there.
        std::thread::spawn(move || lines.count());
        for admin in consoles {
            eventually("it reaches the provider", || {
                !http::get(admin, "/readyz")
                    .unwrap()
                    .body
                    .contains("sign-in")
            });
        }
    }

    fn get(&self, path: &str) -> String {
        http::get(&self.address(), &format!("/test/{path}"))
            .unwrap()
            .body
    }

    fn sign(&self, claims: &Value) -> String {
        self.get(&format!("token?claims={}", encoded(&claims.to_string())))
    }

    /// The value of `Authorization` for a member of a group.
    fn bearer(&self, group: &str) -> String {
        let claims = serde_json::json!({"aud": "fencepost", "sub": "ann", "groups": [group]});
        format!("Bearer {}", self.sign(&claims))
    }
}

/// Keeps cookies, and follows redirects on request.
#[derive(Default, Clone)]
struct Browser(BTreeMap<String, String>);

fn location(response: &Response) -> &str {
    let location = response.headers.get("location");
    location
        .unwrap_or_else(|| panic!("{response:?}"))
        .to_str()
        .unwrap()
}

impl Browser {
    fn cookies(&self) -> String {
        let pairs = self.0.iter().map(|(name, value)| format!("{name}={value}"));
        pairs.collect::<Vec<_>>().join("; ")
    }

    fn keep(&mut self, response: Response) -> Response {
        for line in response.headers.get_all("set-cookie") {
            let pair = line.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            self.0.insert(name.to_owned(), value.to_owned());
        }
        response
    }

    fn get(&mut self, address: &str, path: &str) -> Response {
        let cookies = self.cookies();
        self.keep(http::call(address, "GET", path, None, &[("Cookie", &cookies)]).unwrap())
    }

    fn begin(&mut self, admin: &str, next: &str) -> Response {
        let form = format!("next={}", encoded(next));
        self.keep(http::submit(admin, "/ui/sign-in/provider", &form, "").unwrap())
    }

    /// Signs in at the provider, and returns the path to which that sends the browser back.
    fn authorize(&mut self, provider: &Provider, admin: &str, user: &str) -> String {
        let mut url = format!(
            "{}&login_hint={user}",
            location(&self.begin(admin, "/ui/audit"))
        );
        let address = provider.address();
        loop {
            if let Some(path) = url.strip_prefix(&format!("http://{admin}")) {
                return path.to_owned();
            }
            let path = url.trim_start_matches(&format!("http://{address}"));
            let response = self.get(&address, path);
            location(&response).clone_into(&mut url);
        }
    }

    fn signed_in(provider: &Provider, admin: &str, user: &str) -> Self {
        let mut browser = Self::default();
        let callback = browser.authorize(provider, admin, user);
        assert_eq!(location(&browser.get(admin, &callback)), "/ui/audit");
        browser
    }
}

fn call(admin: &str, method: &str, path: &str, authorization: &str) -> Response {
    let body = (method == "POST").then_some(r#"{"reason":"test"}"#);
    http::call(
        admin,
        method,
        path,
        body,
        &[("Authorization", authorization)],
    )
    .unwrap()
}
