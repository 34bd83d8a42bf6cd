//! Transfers between accounts on several shards, as transactions. All accounts begin at 0 and may be overdrawn, so they add up to 0
//! on every member at every moment. Unlike a group, which its next write repairs, half a transfer shows for ever.

use super::clients::Visitor;
use crate::checks::Violation;
use crate::members::other_than;
use crate::reply::{Reply, elements, number, request};

/// With any number of shards each has some of them.
pub(super) const ACCOUNTS: [&str; 4] = ["account0", "account1", "account2", "account3"];

/// Moves some amount from one account to another.
pub(super) async fn transfer(visitor: &mut Visitor) {
    let from = visitor.rng.below(ACCOUNTS.len() as u64) as usize;
    let to = other_than(from, ACCOUNTS.len(), &mut visitor.rng);
    let amount = (1 + visitor.rng.below(1000)).to_string();
    let requests = vec![
        request(["MULTI"]),
        request(["DECRBY", ACCOUNTS[from], &amount]),
        request(["INCRBY", ACCOUNTS[to], &amount]),
        request(["EXEC"]),
    ];
    visitor.attempt(requests).await;
}

/// Adds all accounts up, on the member where the client is.
pub(super) async fn balance(visitor: &mut Visitor) {
    let replies = visitor
        .ask(vec![request(["MGET"].into_iter().chain(ACCOUNTS))])
        .await;
    if let Some(balances) = replies.as_ref().and_then(|replies| elements(&replies[0])) {
        visitor.judge(check(balances));
    }
}

fn check(balances: &[Reply]) -> Result<(), Violation> {
    let balances: Vec<_> = balances.iter().map(|b| number(b).unwrap_or(0)).collect();
    if balances.iter().sum::<i64>() == 0 {
        return Ok(());
    }
    let what = format!("accounts do not add up to 0: {balances:?}");
    Err(Violation::new("no_partial_transaction", what))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::bulk;

    #[test]
    fn half_a_transfer_is_found() {
        assert_eq!(check(&[bulk("-5"), Reply::Null, bulk("5")]), Ok(()));
        assert!(check(&[bulk("-5"), Reply::Null, Reply::Null]).is_err());
    }

    #[test]
    fn every_shard_has_an_account() {
        let map = kevy_proto::slot::SlotMap::new(4);
        let mut shards = ACCOUNTS.map(|key| map.owner_of_key(key.as_bytes()).0);
        shards.sort_unstable();
        assert_eq!(shards, [0, 1, 2, 3]);
    }
}
