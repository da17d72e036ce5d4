//! `/v1/connections` and `mortarmq connections`, across nodes.

use std::io::Read as _;

use mortarmq_client::{Client, ClientOptions, ConsumerOptions};
use serde_json::{Value, json};

use super::LONG;
use super::client::{Api, assert_fields, column, read_response};
use crate::support::{Cluster, wait_for};

fn search(api: &Api, query: &str) -> Value {
    api.get(&format!("/v1/connections?{query}")).expect(200).json()
}

#[test]
#[ignore = "slow"]
fn any_node_lists_and_closes_the_connections_of_all() {
    let mut cluster = Cluster::secured(3, &[]);
    let admin = cluster.apis[0].clone();
    admin.create("jobs", json!({}));
    admin.create_user("anna", json!([{"action": "consume", "patterns": ["jobs"]}]));
    let poll = |api: &Api| api.login("anna", "anna").open("GET", "/v1/topics/jobs/consume?wait=20s", 0);
    let mut polls: Vec<_> = cluster.apis.iter().map(poll).collect();

    let first = wait_for(LONG, || Some(search(&admin, "search=ANNA&limit=2")).filter(|it| it["connection_count"] == 3));
    let rest = search(&admin, &format!("search=anna&page_token={}", first["next_page_token"].as_str().unwrap()));
    assert_eq!([&first, &rest].map(|page| column(&page["connections"], "node")), [json!([0, 1]), json!([2])]);
    let address = polls[2].local_addr().unwrap().to_string();
    assert_fields(&rest["connections"][0], json!({"protocol": "http", "user": "anna", "address": address}));

    let route = format!("/v1/connections/{}", rest["connections"][0]["id"].as_str().unwrap());
    admin.delete(&route).expect(204);
    assert_eq!(polls[2].read(&mut [0]).unwrap_or(0), 0);
    admin.get(&route).expect_refused(404, "is not open");
    wait_for(LONG, || cluster.nodes[0].log_since_start().contains("close connection").then_some(()));

    // Its neighbors are still served.
    admin.topic("jobs").fill(2);
    assert!(polls.drain(..2).all(|poll| read_response(poll).unwrap().0 == 200));

    cluster.nodes[2].stop();
    assert_eq!(search(&admin, "")["missing_nodes"], json!([2]));
    admin.delete(&route).expect(500);
    admin.get("/v1/connections/nonsense").expect_refused(400, "id of a connection");
    admin.get("/v1/connections?page_token=x").expect_refused(400, "page_token");
}

#[tokio::test(flavor = "multi_thread")]
async fn wire_consumer_is_listed_and_survives_a_close() {
    let (cluster, api) = Cluster::single();
    let (broker, jobs) = (&cluster.nodes[0], api.create("jobs", json!({})));
    let client = Client::connect(ClientOptions::to(&broker.client_addr)).await.unwrap();
    let mut consumer = client.consumer("jobs", "billing", ConsumerOptions::default()).await.unwrap();
    let id = || Some(broker.rows(&["connections", "list", "--search", "jobs"]).split_once('\t')?.0.to_owned());

    let first = wait_for(LONG, id);
    assert!(broker.rows(&["connections", "consumers", &first]).starts_with("jobs\tbilling\t"));
    assert_eq!(broker.rows(&["connections", "close", &first]), "closed\n");

    jobs.fill(1);
    consumer.next().await.unwrap().unwrap();
    assert_ne!(wait_for(LONG, id), first);
}
