//! A relay between `kevy undo` and a server, which lets a test act between the requests, change them, and lose their replies.

use super::undo::undo;
use super::*;
use kevy_tests::connection::request;
use kevy_tests::reply::decode;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

/// What becomes of a request.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fate {
    Pass,
    /// The server runs it, but the connection closes before the reply.
    LoseReply,
}

type Hook<'a> = dyn Fn(&mut Vec<Vec<u8>>) -> Fate + Sync + 'a;

/// Whether it matters to an undo if a write comes before or after this request.
pub(super) fn is_turning_point(words: &[Vec<u8>]) -> bool {
    let names = ["WATCH", "EXISTS", "BACKUP.SYNC", "TIME", "MULTI", "EXEC"];
    names.iter().any(|name| name.as_bytes() == words[0])
}

fn relay(mut from: TcpStream, mut to: TcpStream, hook: &Hook<'_>) {
    let (mut bytes, mut piece) = (Vec::new(), vec![0; 65536]);
    while let Ok(length @ 1..) = from.read(&mut piece) {
        bytes.extend(&piece[..length]);
        while let Some((words, length)) = decode(&bytes).expect("a request") {
            bytes.drain(..length);
            let word = |word: &Reply| {
                let Reply::Bulk(bytes) = word else {
                    panic!("{word:?} is no word")
                };
                bytes.clone()
            };
            let mut words: Vec<_> = words.items().iter().map(word).collect();
            if hook(&mut words) == Fate::LoseReply {
                _ = from.shutdown(Shutdown::Both);
            }
            _ = to.write_all(&request(&words));
        }
    }
    _ = to.shutdown(Shutdown::Write);
}

/// Runs `kevy undo`, and calls `hook` before each of its requests is passed on.
pub(super) fn undo_through_relay(port: u16, flags: &[&str], hook: &Hook<'_>) -> Ended {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.set_nonblocking(true).expect("it is open");
    let own_port = listener.local_addr().expect("it is bound").port();
    std::thread::scope(|scope| {
        let command = scope.spawn(move || undo(own_port, flags));
        while !command.is_finished() {
            let Ok((near, _)) = listener.accept() else {
                std::thread::sleep(std::time::Duration::from_millis(1));
                continue;
            };
            let far = TcpStream::connect(("127.0.0.1", port)).expect("the server is up");
            let [mut back, mut replies] = [&near, &far].map(|stream| {
                stream
                    .set_nodelay(true)
                    .and_then(|()| stream.try_clone())
                    .expect("it is open")
            });
            scope.spawn(move || {
                _ = std::io::copy(&mut replies, &mut back);
                // The server must not find its connection reset before it has run a request whose reply is lost.
                std::io::copy(&mut replies, &mut std::io::sink())
            });
            scope.spawn(move || relay(near, far, hook));
        }
        command.join().expect("it has ended")
    })
}
