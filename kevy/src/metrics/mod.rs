//! `[metrics] listen`: Prometheus metrics and probes, served by one thread from what the shards last reported.

mod board;
mod families;
mod fields;
mod http;

pub(crate) use board::Board;

use crate::startup::StartError;
use http::Response;
use std::net::SocketAddr;
use std::time::Instant;

const INDEX: &str = "/metrics\n/healthz\n/readyz\n/primary\n";

/// Starts serving. The thread lives as long as the process.
pub(crate) fn serve(address: SocketAddr) -> Result<Board, StartError> {
    let server = http::Server::bind(address).map_err(|error| StartError::Listen {
        address: address.to_string(),
        error,
        advice: "give another address in [metrics] listen or --metrics-listen",
    })?;
    tracing::info!("Serving metrics and probes on {}", server.address());
    let board = Board::default();
    let shared = board.clone();
    std::thread::Builder::new()
        .name("metrics".into())
        .spawn(move || server.run(|path| answer(&shared, path), || shared.shards()))
        .map_err(StartError::while_doing("start a thread"))?;
    Ok(board)
}

fn answer(board: &Board, path: &str) -> Response {
    let state = board.state(Instant::now());
    let fault = match path {
        "/metrics" => return families::response(&state),
        "/healthz" => state.not_alive(),
        "/readyz" => state.not_ready(),
        "/primary" => state.not_primary(),
        "/" => return Response::text(http::OK, INDEX),
        _ => return Response::text(http::NOT_FOUND, INDEX),
    };
    match fault {
        None => Response::text(http::OK, "ok\n"),
        Some(reason) => Response::text(http::UNAVAILABLE, &format!("{reason}\n")),
    }
}
