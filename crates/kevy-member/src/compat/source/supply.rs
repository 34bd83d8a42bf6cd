//! A member sends its keys of a removed prefix to the holder of the scope around it.

use super::subscriber::Subscriber;
use crate::LinkId;
use crate::compat::context::Context;
use crate::compat::links::Role;
use crate::keys::Keys;
use kevy_proto::scope::{Generation, LinkFrame, Subscription};
use kevy_scope::{ScopeIndex, ScopeTable};

#[derive(Debug)]
pub(crate) struct Supply {
    scope: ScopeIndex,
    wish: Subscription,
    /// How the holder divides the keys, and the region that it wants.
    regions: ScopeTable,
    region: ScopeIndex,
    subscriber: Subscriber,
}

impl Supply {
    /// None if this member cannot send these keys.
    pub(crate) fn begin(
        cx: &mut Context,
        (scope, member): (ScopeIndex, usize),
        link: LinkId,
        wish: &Subscription,
    ) -> Option<Self> {
        let regions = regions(cx, scope, wish)?;
        let region = regions.find(wish.prefix.as_bytes())?;
        let is_accepted = cx.accepts_tables(member, regions.prefixes_checksum(), wish.tables)
            && cx.links.set_role(link, Role::Stream);
        is_accepted.then(|| Self {
            scope,
            wish: wish.clone(),
            regions,
            region,
            subscriber: Subscriber::new(link, scope, 0, None, false),
        })
    }

    pub(crate) fn end(self, cx: &mut Context) {
        self.subscriber.end(cx);
    }

    /// Whether the keys are still those that the holder has asked for.
    fn is_valid(&self, cx: &Context) -> bool {
        regions(cx, self.scope, &self.wish).as_ref() == Some(&self.regions)
    }

    /// Returns whether it goes on.
    pub(crate) fn drive(&mut self, cx: &mut Context) -> bool {
        let link = self.subscriber.link();
        if !self.subscriber.has_sent(0) {
            return self.is_valid(cx)
                && self
                    .subscriber
                    .drive(cx, Generation::default(), true)
                    .is_ok();
        }
        match cx.links.pop(link) {
            None => cx.links.fault(link).is_none(),
            Some(frame) => {
                if matches!(frame, LinkFrame::Ack { .. }) {
                    cx.ownership
                        .note_supplied(self.scope, &self.regions, self.region, cx.now);
                }
                false
            }
        }
    }

    pub(crate) fn has_work(&self, cx: &Context) -> bool {
        self.subscriber.has_work(cx, false) && self.is_valid(cx)
    }

    /// One step, if it [has work](Self::has_work). Returns whether it goes on.
    pub(crate) fn work(&mut self, cx: &mut Context, keys: &mut Keys<'_>) -> bool {
        let result = self
            .subscriber
            .work(cx, &mut keys.of_region(&self.regions, self.region));
        keys.stores.commit();
        result.is_ok()
    }
}

fn regions(cx: &Context, scope: ScopeIndex, wish: &Subscription) -> Option<ScopeTable> {
    cx.ownership
        .regions_to_supply(scope, (wish.from, wish.term), &wish.prefix)
}
