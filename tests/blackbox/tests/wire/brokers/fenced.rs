//! DescribeCluster lists the brokers that are down, if the client requests them.

use blackbox::wallclock::wait_until;

use super::ThreeBrokers;

async fn listed(three: &ThreeBrokers, include_fenced: bool) -> Vec<(i32, bool)> {
    let request = request!(DescribeClusterRequest: include_fenced_brokers = include_fenced);
    let response = three.broker(2).await.call(&request, 2).await.unwrap();
    for broker in &response.brokers {
        let process = &three.cluster.brokers[usize::try_from(broker.broker_id.0).unwrap()];
        assert!(process.address().ends_with(&format!(":{}", broker.port)));
    }
    let brokers = response.brokers.iter();
    brokers.map(|it| (it.broker_id.0, it.is_fenced)).collect()
}

#[tokio::test]
async fn a_stopped_broker_is_listed_as_fenced_until_it_returns() {
    let mut three = ThreeBrokers::start().await;
    three.cluster.stop(1).unwrap();
    wait_until("broker 1 is fenced", async || {
        listed(&three, true).await == [(0, false), (1, true), (2, false)]
    })
    .await;
    assert_eq!(listed(&three, false).await, [(0, false), (2, false)]);
    three.cluster.heal().unwrap();
    wait_until("broker 1 returns", async || {
        listed(&three, true).await == [(0, false), (1, false), (2, false)]
    })
    .await;
}
