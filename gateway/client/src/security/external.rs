//! Gets secrets from files, commands and HTTP forms. No error contains their content.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use gateway_formats::text::read_text;
use hyper::Request;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Builder;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

use crate::Client;
use crate::http::{HttpResponse, parse_url, send_to_url};

/// The size limit of a file, and of a command's output.
pub(super) const MAX_MIB: u64 = 1;
/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

pub fn url_encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

pub(super) fn form_post() -> Builder {
    Request::post("/").header(CONTENT_TYPE, "application/x-www-form-urlencoded")
}

/// The fields as a form or a query.
pub fn encode_form(fields: &[(&str, &str)]) -> String {
    let pairs = fields
        .iter()
        .map(|(name, value)| format!("{name}={}", url_encode(value)));
    pairs.collect::<Vec<_>>().join("&")
}

/// Asks an identity provider for JSON, with a POST if there is a form. It has no timeout.
pub async fn call_provider(
    url: &str,
    authorization: Option<String>,
    form: Option<String>,
) -> Result<HttpResponse> {
    let head = form
        .as_ref()
        .map_or_else(|| Request::get("/"), |_| form_post());
    let mut head = head.header(ACCEPT, "application/json");
    if let Some(authorization) = authorization {
        head = head.header(AUTHORIZATION, authorization);
    }
    send_to_url(&parse_url(url)?, None, (head, form.unwrap_or_default())).await
}

/// Makes a server's error text safe to show: one short line, without the `secrets` that it echoes.
pub fn sanitize(text: &str, secrets: &[&str]) -> String {
    let mut text = text.to_owned();
    for secret in secrets.iter().filter(|it| !it.is_empty()) {
        text = text
            .replace(secret, "[hidden]")
            .replace(&url_encode(secret), "[hidden]");
    }
    text.trim()
        .chars()
        .take_while(|it| !it.is_control())
        .take(400)
        .collect()
}

pub(super) fn read_file(path: &str) -> Result<String> {
    let text = read_text(Path::new(path), MAX_MIB).with_context(|| path.to_owned())?;
    Ok(text.trim().to_owned())
}

/// Kills a command and its children if it is still running when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None))
            && kill_process_group(Pid::from_child(&self.0), Signal::KILL).is_ok()
        {
            self.0.wait().ok();
        }
    }
}

/// Runs a shell command and returns its standard output. It inherits standard error.
pub(super) async fn run_command(command: &str, client: &Client) -> Result<String> {
    let child = Command::new("/bin/sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .process_group(0)
        .spawn();
    let mut child = Running(child.context("failed to start /bin/sh")?);
    let stdout = child.0.stdout.take().context("no standard output")?;
    let mut stdout = Receiver::from_owned_fd(stdout.into())?.take((MAX_MIB << 20) + 1);
    let mut output = String::new();
    stdout.read_to_string(&mut output).await?;
    ensure!(stdout.limit() > 0, "the output exceeds {MAX_MIB} MiB");
    loop {
        if let Some(status) = child.0.try_wait()? {
            ensure!(status.success(), "the command failed ({status})");
            return Ok(output);
        }
        client.sleep(Duration::from_millis(5)).await;
    }
}
