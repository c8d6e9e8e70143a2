//! Amazon MSK IAM, against mocks of the broker and of AWS's credential services.

use std::process::Command;

use blackbox::process::{cache_dir, output, repository};
use serde_json::{Value, json};

use super::{BEARER, JAAS, Mock, User, fails};

const IAM: &str = "sasl.mechanism=AWS_MSK_IAM|\
    sasl.client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler|\
    sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required";
const KEYS: &str = "AWS_ACCESS_KEY_ID=ENV AWS_SECRET_ACCESS_KEY=s3cret/+";
const OPT_IN: &str = ";|sasl.aws.instance.metadata.enable=true";
const SIGNER: [&str; 2] = ["aws-msk-iam-sasl-signer-python==1.0.2", "boto3==1.45.8"];

fn credentials(id: &str, token_field: &str) -> String {
    let expiry = "2999-01-01T00:00:00Z";
    json!({"AccessKeyId": id, "SecretAccessKey": "s3cret", token_field: "t", "Expiration": expiry})
        .to_string()
}

/// STS, the container agent and the instance metadata service.
fn respond(request: &str) -> (u16, String) {
    let has = |part| request.contains(part);
    let sts = |id| {
        format!(
            "<Credentials><AccessKeyId>{id}</AccessKeyId><SessionToken>t</SessionToken>\
         <SecretAccessKey>s3cret</SecretAccessKey></Credentials>"
        )
    };
    let has_session = has("x-aws-ec2-metadata-token: session\r\n");
    let body = match request.split(' ').nth(1).unwrap() {
        "/latest/api/token" if has("PUT ") && has("-ttl-seconds: ") => "session".into(),
        "/latest/meta-data/iam/security-credentials/" if has_session => "r\n".into(),
        "/latest/meta-data/iam/security-credentials/r" if has_session => {
            credentials("EC2", "Token")
        }
        "/pod" if has("authorization: s3cret\r\n") => credentials("POD", "Token"),
        "/" if has("RoleArn=arn%3Ar&") && has("WebIdentityToken=s3cret") => sts("WEB"),
        _ if has("Action=AssumeRole&ExternalId=x&RoleArn=arn%3Ar&") => sts("ROLE"),
        _ => return (403, "<Code>Denied</Code><Message>s3cret</Message>".into()),
    };
    (200, body)
}

struct Account {
    broker: Mock,
    aws: Mock,
    user: User,
}

impl Account {
    fn new() -> Self {
        let (broker, aws) = (Mock::broker(), Mock::http(respond));
        let user = User::new(&broker.address);
        user.write("token", "s3cret|");
        user.write("process", &credentials("PROCESS", "SessionToken"));
        user.write(
            ".aws/credentials",
            "\u{feff}[keys] # a\r|aws_access_key_id = FILE ; b\r|AWS_SECRET_ACCESS_KEY=s3cret\r|",
        );
        user.write(
            ".aws/config",
            "[profile keys]|region=eu-west-1|s3 =|  region=nested|aws_access_key_id=OLD|\
             [profile process]|credential_process=cat process|\
             [profile role]|role_arn=arn:r|external_id=x|source_profile=keys|\
             [profile web]|role_arn=arn:r|web_identity_token_file=token|\
             [profile a]|role_arn=r|source_profile=b|[profile b]|role_arn=r|source_profile=a|\
             [profile sso]|sso_session=s",
        );
        Self { broker, aws, user }
    }

    /// Every AWS endpoint is the mock, for which `@` stands in `variables`.
    fn list(&self, config: &str, variables: &str) -> Command {
        let base =
            "AWS_REGION=eu-west-1 AWS_ENDPOINT_URL_STS=@ AWS_EC2_METADATA_SERVICE_ENDPOINT=@";
        let all =
            format!("{base} {variables}").replace('@', &format!("http://{}", self.aws.address));
        let mut command = self.user.command("topic list", config);
        command.envs(all.split(' ').filter_map(|it| it.split_once('=')));
        command
    }

    fn sasl_message(&self, config: &str, variables: &str) -> String {
        output(&mut self.list(config, variables)).unwrap();
        self.broker.take().remove(0)
    }
}

#[test]
fn credentials_come_from_each_source() {
    let account = Account::new();
    let web = "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn:r";
    let pod = "AWS_CONTAINER_CREDENTIALS_FULL_URI=@/pod AWS_CONTAINER_AUTHORIZATION_TOKEN";
    for (options, variables, id) in [
        (";", KEYS, "ENV"),
        ("awsProfileName=keys;", KEYS, "FILE"),
        ("awsRoleArn='arn:r' awsRoleExternalId=x;", KEYS, "ROLE"),
        (";", "AWS_PROFILE=keys AWS_REGION=", "FILE"),
        (";", "AWS_PROFILE=process", "PROCESS"),
        (";", "AWS_PROFILE=role", "ROLE"),
        (";", "AWS_PROFILE=web", "WEB"),
        (";", web, "WEB"),
        (";", &format!("{pod}=s3cret"), "POD"),
        (";", &format!("{pod}_FILE=token"), "POD"),
        (OPT_IN, "", "EC2"),
    ] {
        let message = account.sasl_message(&format!("{IAM} {options}"), variables);
        let payload: Value = serde_json::from_str(&message).unwrap();
        let scope = payload["x-amz-credential"].as_str().unwrap();
        let scope: Vec<_> = scope.split('/').collect();
        assert_eq!((scope[0], scope[2]), (id, "eu-west-1"));
        let is_temporary = !["ENV", "FILE"].contains(&id);
        assert_eq!(payload["x-amz-security-token"] == "t", is_temporary, "{id}");
    }
}

#[test]
fn bad_settings_fail_without_querying_instance_metadata() {
    let account = Account::new();
    for (options, variables, expected) in [
        (";", "", "add sasl.aws.instance.metadata.enable=true"),
        (OPT_IN, "AWS_EC2_METADATA_DISABLED=true", "DISABLED is set"),
        (OPT_IN, "AWS_PROFILE=none", "profile none does not exist"),
        (";", "AWS_PROFILE=sso", "sso_session is not supported"),
        (";", "AWS_PROFILE=a", "forms a loop"),
        (";", "AWS_SECRET_ACCESS_KEY=s3cret", "KEY_ID is missing"),
        (";", "AWS_REGION=", "set AWS_REGION"),
        (";", "AWS_REGION=a/b", "not an AWS region"),
        ("awsShouldUseFips=true;", KEYS, "is not supported"),
    ] {
        fails(
            &mut account.list(&format!("{IAM} {options}"), variables),
            expected,
        );
    }
    assert_eq!(account.aws.take(), [""; 0]);
    let denied = "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=other";
    fails(&mut account.list(IAM, denied), "HTTP 403 Denied");
}

#[test]
#[ignore = "stage kafka: installs AWS's signer library"]
fn signatures_match_the_aws_signer() {
    let venv = cache_dir().join("clients/msk-signer");
    if !venv.join("bin/pip").exists() {
        output(Command::new("python3").args(["-m", "venv"]).arg(&venv)).unwrap();
    }
    output(
        Command::new(venv.join("bin/pip"))
            .arg("install")
            .args(SIGNER),
    )
    .unwrap();
    let account = Account::new();
    let handler =
        "callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
    let bearer = format!("{BEARER}|{JAAS};|sasl.login.{handler}|sasl.client.{handler}");
    let role = format!("{IAM} awsRoleArn='arn:r' awsRoleExternalId=x;");
    for variables in [KEYS, &format!("{KEYS} AWS_SESSION_TOKEN=a/b+c~d==")] {
        account.sasl_message(&role, variables);
        let request = account.aws.take().remove(0);
        let path = request.split(' ').nth(1).unwrap();
        let mut python = Command::new(venv.join("bin/python"));
        python
            .env_clear()
            .env("HOME", &venv)
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .envs(variables.split(' ').filter_map(|it| it.split_once('=')))
            .arg(repository().join("tests/clients/python/msk_signer.py"))
            .arg(account.sasl_message(&bearer, variables))
            .arg(account.sasl_message(IAM, variables))
            .arg(format!("http://{}{path}", account.aws.address));
        assert_eq!(output(&mut python).unwrap(), "equal\n".repeat(3));
    }
}
