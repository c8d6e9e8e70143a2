//! The ACL operations of each resource type, as `authorized_operations` bit fields. The bit numbers
//! are Kafka's `AclOperation` codes.

/// The value when the client did not request authorized operations.
pub(crate) const OMITTED: i32 = i32::MIN;
/// On the cluster: create, alter, describe, cluster action, describe and alter configs, idempotent
/// write.
pub(crate) const CLUSTER: i32 = bits(&[5, 7, 8, 9, 10, 11, 12]);
/// On a topic: read, write, create, delete, alter, describe, describe and alter configs.
pub(crate) const TOPIC: i32 = bits(&[3, 4, 5, 6, 7, 8, 10, 11]);
/// On a group: read, delete, describe, describe and alter configs.
pub(crate) const GROUP: i32 = bits(&[3, 6, 8, 10, 11]);

const fn bits(operations: &[u32]) -> i32 {
    let mut bits = 0;
    let mut rest = operations;
    while let [operation, others @ ..] = rest {
        bits |= 1 << *operation;
        rest = others;
    }
    bits
}
