//! The holder of a scope fetches the keys of a removed prefix, by a full sync of them alone.

use super::loading::Loading;
use super::resync::{Resync, SavedKeys};
use crate::compat::context::Context;
use crate::compat::links::Role;
use crate::keys::Keys;
use crate::{Durability, LinkId};
use kevy_proto::scope::{LinkFrame, Subscription};
use kevy_scope::{Fetch, ScopeIndex};

#[derive(Debug)]
pub(super) struct Fetching {
    scope: ScopeIndex,
    fetch: Fetch,
    link: LinkId,
    phase: Phase,
    saved: Option<SavedKeys>,
}

#[derive(Debug)]
enum Phase {
    Waiting,
    /// Behind this barrier, once the state of the copy is saved.
    Loading(u64, Box<Loading>),
    /// The keys are durable behind this flush.
    Flushing(u64),
}

impl Fetching {
    pub(super) fn connect(cx: &mut Context, scope: ScopeIndex, fetch: Fetch) -> Option<Self> {
        let member = cx.router.membership().index_of(&fetch.source)?;
        let address = cx.router.peer_address(member);
        let link = cx.links.connect(address, Role::Stream, cx.now);
        let subscription = Subscription {
            from: cx.own(),
            to: fetch.source,
            tables: cx.tables_for(member, fetch.regions.prefixes_checksum()),
            prefix: fetch.prefix.clone(),
            term: fetch.term,
            position: None,
            offers_keys: false,
        };
        cx.links.send(link, &LinkFrame::Subscribe(subscription));
        Some(Self {
            scope,
            fetch,
            link,
            phase: Phase::Waiting,
            saved: None,
        })
    }

    pub(super) fn end(self, cx: &mut Context) -> Option<SavedKeys> {
        cx.links.release(self.link);
        match self.phase {
            Phase::Loading(_, loading) => loading.resync.end(cx),
            Phase::Waiting | Phase::Flushing(_) => self.saved,
        }
    }

    fn is_wanted(&self, cx: &Context) -> bool {
        cx.ownership.next_fetch(self.scope, cx.now).as_ref() == Some(&self.fetch)
    }

    /// # Errors
    /// Why it is over; an empty text if it is done, or of no more use.
    pub(super) fn drive(&mut self, cx: &mut Context) -> Result<(), String> {
        let (prefix, source) = (&self.fetch.prefix, self.fetch.source);
        if !self.is_wanted(cx) {
            return Err(String::new());
        }
        match (cx.links.peek(self.link), &mut self.phase) {
            (_, Phase::Flushing(flush)) if cx.flushes.is_done(Durability::Forced, *flush) => {
                cx.ownership.finish_fetch(self.scope, &self.fetch, cx.now);
                cx.links.finish(
                    self.link,
                    &LinkFrame::Ack {
                        applied: 0,
                        durable: 0,
                    },
                );
                return Err(String::new());
            }
            (_, Phase::Flushing(_)) => return Ok(()),
            (Some(LinkFrame::Refused(reason)), _) => {
                return Err(format!(
                    "{source} does not send the keys of '{prefix}': {reason}"
                ));
            }
            (Some(LinkFrame::Start { is_full: true, .. }), Phase::Waiting) => {
                tracing::info!("Fetching the keys of the removed prefix '{prefix}' from {source}");
                cx.links.pop(self.link);
                let is_received = cx.ownership.begin_fetch(self.scope, &self.fetch, cx.now);
                let loading = Loading::new(Resync::of_region(cx, self.scope, is_received));
                self.phase = Phase::Loading(cx.barriers.request(), loading);
            }
            (Some(LinkFrame::Synced(_)), Phase::Loading(_, loading)) => {
                if loading.resync.takes_frames() {
                    cx.links.pop(self.link);
                    loading.resync.finish();
                }
            }
            (None, _) | (Some(LinkFrame::Keys(_) | LinkFrame::Records(..)), Phase::Loading(..)) => {
            }
            (Some(_), _) => return Err(format!("{source} sent an unexpected frame")),
        }
        match cx.links.fault(self.link) {
            Some(fault) => Err(format!("the connection to {source} ended: {fault}")),
            None => Ok(()),
        }
    }

    pub(super) fn has_work(&self, cx: &Context) -> bool {
        let Phase::Loading(barrier, loading) = &self.phase else {
            return false;
        };
        cx.barriers.has_passed(*barrier)
            && cx.ownership.is_copy_saved(self.scope)
            && loading.has_work(cx, self.link)
            && self.is_wanted(cx)
    }

    /// One step, if it [has work](Self::has_work). The caller commits.
    pub(super) fn work(&mut self, cx: &mut Context, keys: &mut Keys<'_>) -> Result<(), String> {
        let Fetch {
            prefix, regions, ..
        } = &self.fetch;
        let (Phase::Loading(_, loading), Some(scope)) =
            (&mut self.phase, regions.find(prefix.as_bytes()))
        else {
            return Ok(());
        };
        let loaded = loading.work(cx, &mut keys.of_region(regions, scope), self.link);
        loaded.map_err(|name| format!("a {name} under '{prefix}' cannot be applied"))?;
        if loading.resync.is_over() {
            let flushing = Phase::Flushing(cx.flushes.request(Durability::Forced));
            if let Phase::Loading(_, loading) = std::mem::replace(&mut self.phase, flushing) {
                tracing::info!(
                    "Fetched {} keys of the removed prefix '{prefix}'",
                    loading.keys
                );
                self.saved = loading.resync.end(cx);
            }
        }
        Ok(())
    }
}
