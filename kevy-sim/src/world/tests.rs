use super::*;
use std::cell::RefCell;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::{TcpListener, TcpStream};

/// What happened, and in which millisecond.
#[derive(Clone, Default)]
struct Diary(Rc<RefCell<Vec<(&'static str, u128)>>>);

impl Diary {
    fn note(&self, what: &'static str) {
        let at = simulated_time().as_millis();
        self.0.borrow_mut().push((what, at));
    }

    async fn note_after(self, span: u64, what: &'static str) {
        sleep(millis(span)).await;
        self.note(what);
    }
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn world(latency_millis: u64) -> World {
    let mut options = Options::from_seed(1, None);
    options.latency = millis(latency_millis)..=millis(latency_millis);
    let config = WorldConfig {
        tick: millis(10),
        duration_max: Duration::from_mins(1),
        window_segments: 1024,
    };
    World::new(&options, config)
}

fn diary_of(main: impl AsyncFnOnce(Diary) + 'static) -> Vec<(&'static str, u128)> {
    let (mut world, diary) = (world(1), Diary::default());
    let its = diary.clone();
    world.client("client", async move { main(its).await });
    world.run().unwrap();
    diary.0.take()
}

#[test]
fn timers_keep_their_millisecond_within_and_across_steps() {
    let notes = diary_of(async |diary| {
        let mut all = TaskSet::default();
        for (span, what) in [(5_003, "d"), (10, "c"), (3, "a"), (9, "b")] {
            all.spawn(diary.clone().note_after(span, what));
        }
        all.join_all().await;
        sleep(Duration::from_nanos(1)).await;
        diary.note("e");
    });
    let expected = [("a", 3), ("b", 9), ("c", 10), ("d", 5_003), ("e", 5_004)];
    assert_eq!(notes, expected);
}

#[test]
fn the_earlier_of_a_limit_and_what_it_limits_counts() {
    let notes = diary_of(async |diary| {
        assert!(timeout(millis(50), sleep(millis(7))).await.is_ok());
        diary.note("in time");
        assert!(timeout(millis(100), sleep(Duration::MAX)).await.is_err());
        diary.note("too late");
    });
    assert_eq!(notes, [("in time", 7), ("too late", 107)]);
}

#[test]
fn a_bell_keeps_one_ring() {
    let notes = diary_of(async |diary| {
        let bell = Bell::default();
        bell.ring();
        bell.ring();
        while timeout(millis(5), bell.rung()).await.is_ok() {
            diary.note("rung");
        }
    });
    assert_eq!(notes, [("rung", 0)]);
}

#[test]
fn an_abort_ends_its_task_and_not_the_one_that_has_taken_its_place() {
    let notes = diary_of(async |diary| {
        let first = spawn(diary.clone().note_after(5, "first"));
        yield_now().await;
        first.abort();
        yield_now().await;
        spawn(diary.note_after(8, "second"));
        first.abort();
        sleep(millis(20)).await;
    });
    assert_eq!(notes, [("second", 8)]);
}

#[test]
fn a_crash_ends_all_tasks_of_its_host_and_a_restart_begins_at_once() {
    let (mut world, diary) = (world(1), Diary::default());
    let its = diary.clone();
    world.host("node", move || {
        let diary = its.clone();
        async move {
            diary.note(current_host().unwrap());
            spawn(diary.note_after(25, "task"));
            std::future::pending().await
        }
    });
    world.client("client", diary.clone().note_after(200, "client"));
    world.step().unwrap();
    world.crash("node");
    while world.elapsed() < millis(100) {
        world.step().unwrap();
    }
    world.restart("node");
    world.run().unwrap();
    let expected = [("node", 0), ("node", 100), ("task", 125), ("client", 200)];
    assert_eq!(diary.0.take(), expected);
}

/// When bytes arrive that are sent at each full second, in more segments than tokio lets a task read at once; and for how long
/// turmoil was stepped.
fn arrivals(latency_millis: u64) -> (Vec<u128>, Duration) {
    let (mut world, diary) = (world(latency_millis), Diary::default());
    let its = diary.clone();
    world.client("server", async move {
        let listener = TcpListener::bind("0.0.0.0:1").await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        while stream.read_exact(&mut [0; 300]).await.is_ok() {
            its.note("read");
        }
    });
    world.client("client", async {
        sleep(millis(20)).await;
        let mut stream = TcpStream::connect("server:1").await.unwrap();
        for second in 1..=20 {
            sleep(Duration::from_secs(second).saturating_sub(simulated_time())).await;
            for _ in 0..300 {
                stream.write_all(b"x").await.unwrap();
            }
        }
    });
    world.run().unwrap();
    let delays = diary.0.take().into_iter().zip(1..);
    let delays = delays.map(|((_, at), second)| at - second * 1000);
    (delays.collect(), world.network().elapsed())
}

#[test]
fn idle_steps_are_left_out_and_no_segment_is_late_for_it() {
    let (delays, stepped) = arrivals(50);
    assert_eq!(delays, [50; 20]);
    assert!(stepped < Duration::from_secs(2), "{stepped:?}");
    // In this step or the next, as the order of hosts has it.
    let (delays, _) = arrivals(0);
    assert_eq!((delays.len(), delays.iter().max()), (20, Some(&10)));
}

#[test]
fn a_panic_of_any_task_fails_the_run() {
    let mut world = world(1);
    world.client("client", async {
        spawn(async { panic!("on purpose") });
        sleep(millis(100)).await;
    });
    let error = world.run().unwrap_err().to_string();
    assert!(error.contains("on purpose"), "{error}");
}

#[test]
fn a_run_that_never_ends_fails() {
    let mut world = world(1);
    world.client("client", std::future::pending());
    assert_eq!(world.run().unwrap_err().to_string(), "not over after 60s");
}
