//! Tests of the tokio clients. They share the logic of the blocking ones, and differ in that a future may be dropped.

use std::time::Duration;

use kevy_client::{
    AsyncClient, AsyncClusterClient, AsyncReadWriteClient, AsyncSubscriber, KevyResult,
    PubsubEvent, Reply,
};

use crate::cluster::{alone, quick};
use crate::fake::{Fake, Step, line};

pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(future)
}

#[test]
fn the_connection_stays_usable_after_a_future_is_dropped() {
    let server = Fake::start(|request| match request {
        "GET slow" => Step::Silence,
        "GET quick" => Step::Send("$4\r\nlate\r\n$3\r\nnow\r\n".to_owned()),
        other => panic!("{other}"),
    });
    run(async {
        let mut client = AsyncClient::connect("127.0.0.1", server.port())
            .await
            .unwrap();
        let short = Duration::from_millis(20);
        let dropped = tokio::time::timeout(short, client.get(b"slow")).await;
        assert!(dropped.is_err());
        assert_eq!(client.get(b"quick").await.unwrap(), Some(b"now".to_vec()));
    });
}

#[test]
fn the_async_cluster_client_follows_redirects_and_retries() {
    let mut cut = true;
    let writer = alone(move |request, _| match request {
        "GET cut" if std::mem::take(&mut cut) => Step::Cut,
        "GET cut" => line("+here"),
        _ => line("+OK"),
    });
    let address = writer.address();
    let mut quiesced = 2;
    let server = alone(move |request, own| match request {
        "SET app:1 v" | "SET app:3 v" => line(format!("-MISDIRECTED writer is {address}")),
        "SET q v" if quiesced > 0 => {
            quiesced -= 1;
            line(format!("-QUIESCED migrating to {own}"))
        }
        "GET cut" => line(format!("-ASK 1 {address}")),
        "GET moved" => line(format!("-MOVED 10 {address}")),
        "DEL a" | "DEL b" => line(":1"),
        _ => line("+OK"),
    });
    run(async {
        let port = server.port();
        let connected = AsyncClusterClient::connect_with("127.0.0.1", port, quick()).await;
        let mut client = connected.unwrap();
        client.set(b"app:1", b"v").await.unwrap();
        client.set(b"app:2", b"v").await.unwrap();
        client.set(b"q", b"v").await.unwrap();
        assert_eq!(client.get(b"moved").await.unwrap(), Some(b"OK".to_vec()));
        assert_eq!(client.del(&[b"a", b"b"]).await.unwrap(), 2);
        assert_eq!(client.get(b"cut").await.unwrap(), Some(b"here".to_vec()));
        let replies = client
            .pipeline()
            .cmd(&["SET", "x", "v"])
            .cmd(&["SET", "app:3", "v"]);
        assert_eq!(replies.execute().await.unwrap(), [Reply::OK, Reply::OK]);
    });
    let seen = writer.seen();
    let written: Vec<_> = seen
        .iter()
        .filter(|request| request.starts_with("SET"))
        .collect();
    assert_eq!(written, ["SET app:1 v", "SET app:2 v", "SET app:3 v"]);
}

#[test]
fn a_subscriber_loses_no_message_when_its_future_is_dropped() {
    let server = Fake::start(|request| match request {
        "SUBSCRIBE a" => Step::Send(
            "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$7\r\nmessage\r\n$1\r\na\r\n"
                .to_owned(),
        ),
        "SUBSCRIBE b" => {
            Step::Send("$1\r\nm\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n".to_owned())
        }
        other => panic!("{other}"),
    });
    run(async {
        let url = format!("kevy://127.0.0.1:{}", server.port());
        let mut subscriber = AsyncSubscriber::connect_channels(&url, &[b"a"])
            .await
            .unwrap();
        let short = Duration::from_millis(20);
        let half = tokio::time::timeout(short, subscriber.recv_message()).await;
        assert!(half.is_err());
        subscriber.subscribe(&[b"b"]).await.unwrap();
        let message = PubsubEvent::Message {
            channel: b"a".to_vec(),
            payload: b"m".to_vec(),
        };
        assert_eq!(subscriber.recv_message().await.unwrap(), message);
    });
}

/// The drivers are generic, so only the concrete futures show whether `tokio::spawn` accepts them.
#[test]
fn futures_can_move_between_threads() {
    fn assert_send<F: Future<Output = KevyResult<()>> + Send + 'static>(_: F) {}
    assert_send(async {
        let mut client = AsyncClient::connect("127.0.0.1", 0).await?;
        client.request(&["PING"]).await?;
        client.watch(&[b"k"]).await?;
        client.transaction(|_| {}).await?;
        let mut cluster = AsyncClusterClient::connect("127.0.0.1", 0).await?;
        cluster.shard_of(b"k").await?.get(b"k").await?;
        cluster.mset(&[(b"k", b"v")]).await?;
        cluster.mget(&[b"k"]).await?;
        cluster.del(&[b"k"]).await?;
        cluster.pipeline().cmd(&["PING"]).execute().await?;
        cluster.subscriber().await?.recv_message().await?;
        AsyncSubscriber::connect_channels("", &[b"a"]).await?;
        let mut pair = AsyncReadWriteClient::connect(("127.0.0.1", 0), &[]).await?;
        pair.request(&["PING"]).await?;
        pair.ping().await
    });
}
