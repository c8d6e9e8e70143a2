//! The topic ACLs of share groups that the table cannot check, because they need existing state.

use blackbox::raw::ops;

use super::{GROUP, READ, allow, codes, n, start};

#[tokio::test]
async fn a_share_group_does_not_expose_a_forbidden_topic() {
    let (target, secured) = start(&["u"], &[]);
    let _group = crate::share::Group::new(&target, "s", &[1]).await;
    let mut admin = target.connect().await;
    let id = ops::metadata(&mut admin, "s").await.unwrap().topics[0].topic_id;
    allow(&mut admin, &[("u", (GROUP, "s", READ))]).await;
    let mut user = secured.connect("u").await;

    let mut fetch = request!(ShareFetchRequest: group_id = Some(n("s")), member_id = n("a"),
        max_wait_ms = 30_000, min_bytes = 1, max_records = 1, batch_size = 1,
        topics[topic_id = id, partitions[partition_index = 0]]);
    assert!(codes(&admin.call(&fetch, 1).await.unwrap()).is_empty());
    let mut ack = request!(ShareAcknowledgeRequest: group_id = Some(n("s")), member_id = n("a"),
        share_session_epoch = 1, topics[topic_id = id,
            partitions[acknowledgement_batches[acknowledge_types = vec![1]]]]);
    assert_eq!(codes(&user.call(&ack, 1).await.unwrap()), [29]);
    // The partition is already in the session.
    fill!(fetch; share_session_epoch = 2, max_wait_ms = 0, topics = vec![]);
    assert_eq!(codes(&user.call(&fetch, 1).await.unwrap()), [29]);
    ack.share_session_epoch = 3;
    assert!(codes(&admin.call(&ack, 1).await.unwrap()).is_empty());

    let describe = request!(ShareGroupDescribeRequest: group_ids = vec![n("s")]);
    let group = user.call(&describe, 1).await.unwrap().groups.remove(0);
    assert_eq!((group.error_code, group.members.len()), (29, 0));
    let all = request!(DescribeShareGroupOffsetsRequest: groups[group_id = n("s"), topics = None]);
    for (client, topics) in [(&mut admin, 1), (&mut user, 0)] {
        let group = client.call(&all, 0).await.unwrap().groups.remove(0);
        assert_eq!((group.error_code, group.topics.len()), (0, topics));
    }
}
