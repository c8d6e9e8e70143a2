//! The relay's position: the last batch that the broker has committed. It is the last record of the
//! position topic, and the database must agree with it.

use gateway_client::cursor::Cursor;
use gateway_client::remote::ClusterClient;
use gateway_client::topics::PartitionId;
use gateway_commands::output::Failure;

/// Reads the broker's position. The caller has fenced earlier relays, so it cannot change.
pub(super) async fn read(
    remote: &mut ClusterClient,
    topic: &str,
) -> Result<Option<String>, Failure> {
    let tp = PartitionId::new(topic, 0);
    // The marker of the previous relay's last transaction may still be on its way.
    let bounds = remote.stable_bounds(&tp).await?;
    let (mut end, mut last) = (bounds.end, None);
    while last.is_none() && end > bounds.start {
        let start = bounds.start.max(end - 1000);
        let mut cursor = Cursor::new(remote, &tp, start..end, true);
        while let Some(entry) = cursor.next_committed().await? {
            last = entry.value;
        }
        end = start;
    }
    Ok(last.map(|it| String::from_utf8_lossy(&it).into_owned()))
}

/// Checks that the broker has the database's published batch, or the sealed one after it.
pub(super) fn check(
    broker: Option<&str>,
    published: Option<&str>,
    sealed: Option<&str>,
) -> Result<(), Failure> {
    if broker == published || (broker == sealed && sealed.is_some()) {
        return Ok(());
    }
    let number = |it: Option<&str>| it?.split(' ').next()?.parse::<u64>().ok();
    let [broker, database] = [broker, published].map(|it| number(it).unwrap_or(0));
    let cause = if broker < database {
        "the broker was restored, or belongs to another cluster"
    } else {
        "the database was restored, or a clone of it has published"
    };
    Err(Failure::Rejected(format!(
        "the broker's position (batch {broker}) differs from the database's (batch {database}): \
         {cause}. To continue and copy all tables again, pass --reset"
    )))
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn only_the_published_or_the_sealed_batch_is_accepted() {
        for (positions, expected) in [
            (["", "", ""], ""),
            (["", "", "1 a"], ""),
            (["1 a", "", "1 a"], ""),
            (["1 a", "1 a", "2 b"], ""),
            (["", "1 a", ""], "the broker was restored"),
            (["9 a", "10 b", ""], "the broker was restored"),
            (["2 x", "1 a", "2 b"], "the database was restored"),
            (["1 x", "1 a", ""], "the database was restored"),
        ] {
            let [broker, published, sealed] = positions.map(|it| (!it.is_empty()).then_some(it));
            let error = check(broker, published, sealed).err();
            assert_eq!(error.is_none(), expected.is_empty(), "{positions:?}");
            assert!(error.is_none_or(|it| it.to_string().contains(expected)));
        }
    }
}
