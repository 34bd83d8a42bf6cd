//! What members tell Sentinel clients.

use super::Play;
use super::clients::Visitor;
use crate::members::{Scene, name_of};
use crate::reply::{Reply, elements, request};

/// Once all is healed, every member names the primary; or who does not.
pub(super) async fn check_all_name(
    play: &Play,
    visitor: &mut Visitor,
    primary: usize,
) -> Result<(), String> {
    for node in 0..play.options().members {
        visitor.go_to(node);
        let question = request(["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]);
        let replies = visitor.ask(vec![question]).await.unwrap_or_default();
        let host = replies
            .first()
            .and_then(elements)
            .and_then(<[Reply]>::first);
        if host
            .and_then(Reply::as_bytes)
            .is_none_or(|host| host != name_of(primary))
        {
            return Err(format!(
                "n{node} names {replies:?}, and n{primary} is primary"
            ));
        }
    }
    Ok(())
}
