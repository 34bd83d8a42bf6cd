//! One blocking connection that sends an exact number of batches, each after the replies to the last.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use super::batch::Batch;
use crate::control::ANSWER_TIMEOUT;
use crate::error::{Doing, Error};
use crate::interrupt;
use crate::reply::{Skipper, Token};
use crate::workload::{Cell, Tape};

pub(crate) struct Lockstep {
    stream: TcpStream,
    batch: Batch,
    value_bytes: usize,
}

impl Lockstep {
    pub(crate) fn connect(addr: SocketAddr, cell: &Cell, tape: Arc<Tape>) -> Result<Self, Error> {
        let what = || format!("connect to {addr}");
        let stream = TcpStream::connect(addr).doing(what)?;
        stream.set_nodelay(true).doing(what)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT)).doing(what)?;
        Ok(Self {
            stream,
            batch: Batch::new(cell, tape, 0),
            value_bytes: cell.value_bytes,
        })
    }

    /// Sends so many batches, and checks every reply.
    pub(crate) fn send(&mut self, batches: usize) -> Result<(), Error> {
        let (mut skipper, mut buffer) = (Skipper::default(), vec![0; super::READ_BYTES]);
        for _ in 0..batches {
            interrupt::check()?;
            self.batch.renew();
            let sent = self.stream.write_all(self.batch.bytes());
            sent.doing(|| "send requests".to_owned())?;
            let (mut kinds, mut is_right) = (self.batch.kinds().iter(), true);
            while kinds.len() > 0 {
                let read = self.stream.read(&mut buffer);
                let length = read.doing(|| "wait for replies".to_owned())?;
                let fed = skipper.feed_tokens(&buffer[..length], |token| {
                    is_right &= kinds.next().is_some_and(|kind| match token {
                        Token::Scalar(reply) => kind.accepts(reply, self.value_bytes),
                        Token::Array(_) => kind.has_shape_of(token),
                    });
                });
                if length == 0 || fed.is_err() || !is_right {
                    return Err(Error::Reply("a reply is wrong or missing".into()));
                }
            }
        }
        Ok(())
    }
}
