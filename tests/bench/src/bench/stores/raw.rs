//! Plain INSERT, SELECT, PUT and GET.

use anyhow::Result;
use blackbox::servers::{PASSWORD, Product, Server, USER};
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ObjectStoreExt as _, PutPayload};
use tokio_postgres::{Client, NoTls, Statement};

pub(super) enum Raw {
    Postgres {
        client: Client,
        insert: Statement,
        select: Statement,
    },
    S3(AmazonS3),
}

impl Raw {
    pub(super) async fn connect(server: &Server) -> Result<Self> {
        let port = server.relay.port();
        if server.product == Product::Minio {
            drop(store_adapter::tls::provider().install_default());
            let s3 = AmazonS3Builder::new()
                .with_bucket_name("records")
                .with_allow_http(true);
            let s3 = s3.with_access_key_id(USER).with_secret_access_key(PASSWORD);
            return Ok(Self::S3(
                s3.with_endpoint(format!("http://127.0.0.1:{port}"))
                    .build()?,
            ));
        }
        let url = format!("postgres://{USER}:{PASSWORD}@127.0.0.1:{port}/postgres");
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
        tokio::spawn(connection);
        let table = "CREATE TABLE IF NOT EXISTS raw (write bigint, n bigint, bytes bytea, \
                     PRIMARY KEY (write, n)); \
                     ALTER TABLE raw ALTER bytes SET STORAGE EXTERNAL; SET enable_seqscan = off";
        client.batch_execute(table).await?;
        let insert =
            "INSERT INTO raw SELECT $1, n - 1, b FROM unnest($2::bytea[]) WITH ORDINALITY a (b, n)";
        let select = "SELECT bytes FROM raw WHERE write = $1 AND n >= $2 AND n < $3";
        let (insert, select) = (client.prepare(insert).await?, client.prepare(select).await?);
        Ok(Self::Postgres {
            client,
            insert,
            select,
        })
    }

    /// Stores `count` copies of a batch in one request.
    pub(super) async fn write(&self, write: i64, batch: &Bytes, count: usize) -> Result<()> {
        match self {
            Self::Postgres { client, insert, .. } => {
                client
                    .execute(insert, &[&write, &vec![&batch[..]; count]])
                    .await?;
            }
            Self::S3(s3) => {
                let payload: PutPayload = std::iter::repeat_n(batch.clone(), count).collect();
                s3.put(&format!("raw/{write}").into(), payload).await?;
            }
        }
        Ok(())
    }

    /// Reads some batches of a write, each of `len` bytes. Returns the bytes read.
    pub(super) async fn read(&self, write: i64, (from, to): (u32, u32), len: u64) -> Result<usize> {
        Ok(match self {
            Self::Postgres { client, select, .. } => {
                let rows = client
                    .query(select, &[&write, &i64::from(from), &i64::from(to)])
                    .await?;
                rows.iter().map(|row| row.get::<_, &[u8]>(0).len()).sum()
            }
            Self::S3(s3) => {
                let range = u64::from(from) * len..u64::from(to) * len;
                s3.get_range(&format!("raw/{write}").into(), range)
                    .await?
                    .len()
            }
        })
    }
}
