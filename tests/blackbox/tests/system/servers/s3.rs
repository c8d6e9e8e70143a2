//! A broker on S3.

use blackbox::servers::Product;

use super::Setup;

#[test]
#[ignore = "stage servers: needs MinIO"]
fn s3_is_checked_at_startup_and_by_store_check() {
    let it = Setup::new(Product::Minio);
    it.serves_and_guards_its_data();
    let (url, name) = (&it.url, &it.name);
    let secret = "AWS_SECRET_ACCESS_KEY";
    it.rejects(
        1,
        ("data", url),
        &[(secret, "hunter2")],
        "SignatureDoesNotMatch",
    );
    it.rejects(
        1,
        ("data", url),
        &[("AWS_ACCESS_KEY_ID", "guest")],
        "InvalidAccessKeyId",
    );
    it.rejects(2, ("data", url), &[(secret, "")], "credentials=instance");
    it.rejects(
        2,
        ("data", &url.replace("s3://", "s3://key:hunter2@")),
        &[],
        "s3://BUCKET/PREFIX",
    );
    it.rejects(
        1,
        ("data", &url.replace("records", "missing")),
        &[],
        "NoSuchBucket",
    );
    let put = |path: &str, body: &str| {
        it.server
            .curl(
                &format!("{name}/{path}"),
                &["-X", "PUT", "--data-binary", body],
            )
            .unwrap();
    };
    put("shard-0/checkpoint/00000000000000009999-1", "garbage");
    it.expect(
        1,
        &format!("store check --store {url}"),
        &[],
        "its index is corrupt",
    );
    put("format.json", r#"{"version":2}"#);
    it.rejects(1, ("data", url), &[], "has format 2");
}
