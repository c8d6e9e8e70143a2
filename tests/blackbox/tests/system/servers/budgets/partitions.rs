//! Operations on many partitions with few records.

use std::time::Duration;

use blackbox::raw::ops;
use blackbox::servers::Product;
use blackbox::wallclock::eventually;

use super::{KB, Site, at, consume, fill};

async fn write_and_read(site: &mut Site, topic: &str, n: i32, most: u64) {
    let (client, each) = (&mut site.client().await, |kb| {
        (u64::from(n.unsigned_abs()) * kb + 100) * KB
    });
    site.budget(
        "CreateTopics",
        most,
        each(3),
        ops::create_topic(client, topic, n, &[]),
    )
    .await
    .unwrap();
    site.budget("Produce", most, each(3), fill(client, topic, n, 0..3, 100))
        .await;
    let meter = site.meter();
    assert!(site.broker.stop().unwrap().success());
    site.check("shutdown", meter(), most, each(6));
    let meter = site.meter();
    site.broker.restart().unwrap();
    site.check("startup", meter(), 2 * most, each(10) + 500 * KB);
    site.settle();
    let client = &mut site.client().await;
    site.page(
        &format!("topics/{topic}/records?value=absent"),
        most / 3,
        each(2),
    );
    site.page(
        &format!("topics/{topic}/records?newest=true"),
        most / 3,
        each(2),
    );
    site.budget("Fetch", most / 5, each(2), consume(client, topic, n, 0..3))
        .await;
}

async fn delete(site: &Site, topic: &str, n: i32, most: u64) {
    let (client, bytes) = (
        &mut site.client().await,
        (u64::from(n.unsigned_abs()) * 8 + 100) * KB,
    );
    let request = ops::trim_request(topic, &at(n, 1));
    let trimmed = site
        .budget("DeleteRecords", most, bytes, client.call(&request, 2))
        .await
        .unwrap();
    assert!(
        trimmed.topics[0]
            .partitions
            .iter()
            .all(|it| it.low_watermark == 1)
    );
    site.page(&format!("topics/{topic}/sizes"), most / 3, bytes);
    let meter = site.meter();
    ops::set_config(client, topic, "retention.ms", "1")
        .await
        .unwrap();
    eventually("retention deletes all records", || {
        let page = site.get(&format!("topics/{topic}?page_size=1000"));
        page["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .all(|it| it["logStartOffset"] == 3)
    });
    site.check("retention", meter(), most, bytes);
    site.budget(
        "DeleteTopics",
        most / 3,
        bytes,
        ops::delete_topic(client, topic),
    )
    .await
    .unwrap();
}

async fn many_partitions(product: Product) {
    for n in [100, 1000] {
        println!("{n} partitions");
        let mut site = Site::start(
            product,
            &[
                "log.retention.check.interval.ms=500",
                "log.initial.task.delay.ms=0",
            ],
        );
        // A debug build needs this long to send requests for so many partitions.
        site.delay = site.delay.max(Duration::from_millis(20));
        let most = if product == Product::Minio { 90 } else { 300 };
        write_and_read(&mut site, "t", n, most).await;
        delete(&site, "t", n, most).await;
        site.finish();
    }
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL, and is slow"]
async fn many_partitions_on_postgres() {
    many_partitions(Product::Postgres).await;
}

#[tokio::test]
#[ignore = "stage stores: needs MinIO, and is slow"]
async fn many_partitions_on_s3() {
    many_partitions(Product::Minio).await;
}
