//! Leader hints for a producer that sent its request to the wrong broker (KIP-951).

use kafka_protocol::messages::produce_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
};
use kafka_protocol::messages::{BrokerId, ProduceResponse};
use kafka_protocol::protocol::StrBytes;

/// A partition's leader ID and leader epoch.
pub(super) type Leader = (BrokerId, i32);

/// Sets a partition's `current_leader`, which is encoded from v10 on.
pub(super) fn set_current_leader(partition: &mut PartitionProduceResponse, (id, epoch): Leader) {
    partition.current_leader = LeaderIdAndEpoch::default()
        .with_leader_id(id)
        .with_leader_epoch(epoch);
}

/// Sets `node_endpoints` to the address of each distinct leader in the response.
pub(super) fn set_endpoints(
    response: &mut ProduceResponse,
    address_of: impl Fn(BrokerId) -> Option<(StrBytes, i32)>,
) {
    let partitions = response.responses.iter();
    let mut leaders: Vec<BrokerId> = partitions
        .flat_map(|topic| &topic.partition_responses)
        .map(|partition| partition.current_leader.leader_id)
        .filter(|id| id.0 >= 0)
        .collect();
    leaders.sort_unstable();
    leaders.dedup();
    let endpoint = |id| {
        let (host, port) = address_of(id)?;
        let endpoint = NodeEndpoint::default().with_node_id(id);
        Some(endpoint.with_host(host).with_port(port))
    };
    response.node_endpoints = leaders.into_iter().filter_map(endpoint).collect();
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::produce_response::TopicProduceResponse;
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    #[test]
    fn leader_hints_are_per_partition_and_endpoints_are_deduplicated() {
        let mut topic = TopicProduceResponse::default();
        for index in 0..3 {
            let mut partition = PartitionProduceResponse::default().with_index(index);
            if index > 0 {
                partition.error_code = 6;
                set_current_leader(&mut partition, (BrokerId(7), 4 + index));
            }
            topic.partition_responses.push(partition);
        }
        let mut response = ProduceResponse::default().with_responses(vec![topic]);
        let host = StrBytes::from_static_str("here");
        set_endpoints(&mut response, |_| Some((host.clone(), 9092)));
        for (version, leaders, endpoints) in [
            (9, [(-1, -1); 3], 0),
            (10, [(-1, -1), (7, 5), (7, 6)], 1),
            (13, [(-1, -1), (7, 5), (7, 6)], 1),
        ] {
            let mut bytes = BytesMut::new();
            response.encode(&mut bytes, version).unwrap();
            let decoded = ProduceResponse::decode(&mut bytes.freeze(), version).unwrap();
            let partitions = decoded.responses[0].partition_responses.iter();
            let hints = partitions.map(|p| &p.current_leader);
            let hints: Vec<_> = hints.map(|l| (l.leader_id.0, l.leader_epoch)).collect();
            assert_eq!(hints, leaders, "v{version}");
            assert_eq!(decoded.node_endpoints.len(), endpoints, "v{version}");
            for node in &decoded.node_endpoints {
                assert_eq!((node.node_id.0, node.port), (7, 9092));
                assert_eq!(node.host, host);
            }
        }
    }
}
