//! The interactive mode of `kevy top`. A separate thread polls the servers, so that the keyboard still works while a server hangs.

use super::group::{Group, Sample};
use super::screen::{self, Detail, Line, Style};
use crossterm::event::{self, Event, KeyCode, KeyModifiers};
use crossterm::style::{PrintStyledContent, Stylize};
use crossterm::terminal::{self, Clear, ClearType};
use crossterm::{cursor, execute, queue};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How often new samples and signals are looked for.
const TICK: Duration = Duration::from_millis(50);
const HELP: &str =
    "kevy top    q quit  tab next server  p primary  c clients or shards  up/down scroll";

/// A guard that keeps the terminal in raw mode and on the alternate screen.
struct RawScreen;

impl RawScreen {
    fn enter() -> io::Result<Self> {
        terminal::enable_raw_mode()?;
        let screen = Self;
        execute!(io::stdout(), terminal::EnterAlternateScreen, cursor::Hide)?;
        Ok(screen)
    }
}

impl Drop for RawScreen {
    fn drop(&mut self) {
        // If these fail the terminal is gone.
        _ = execute!(io::stdout(), cursor::Show, terminal::LeaveAlternateScreen);
        _ = terminal::disable_raw_mode();
    }
}

#[derive(Default)]
struct View {
    samples: Vec<Sample>,
    /// The address of the server selected with Tab. With `None`, the primary's shards are shown.
    chosen: Option<String>,
    detail: Detail,
    /// The number of lines scrolled off the top.
    scrolled: usize,
}

/// Shows the screen until the user quits or a signal arrives.
pub(super) fn show(mut group: Group, detail: Detail, interval: Duration) -> io::Result<()> {
    let is_signalled = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_signalled))?;
    }
    crate::startup::signals::end_default_action();
    let (sender, rounds) = mpsc::sync_channel(1);
    std::thread::Builder::new().spawn(move || {
        while sender.send(group.sample()).is_ok() {
            std::thread::sleep(interval);
        }
    })?;
    let (_screen, mut view) = (
        RawScreen::enter()?,
        View {
            detail,
            ..View::default()
        },
    );
    while !is_signalled.load(Ordering::Relaxed) {
        if let Ok(samples) = rounds.try_recv() {
            view.samples = samples;
        } else if !event::poll(TICK)? {
            continue;
        } else if let Event::Key(key) = event::read()? {
            let is_interrupt =
                key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
            if is_interrupt || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) {
                break;
            }
            view.press(key.code);
        }
        view.draw()?;
    }
    Ok(())
}

impl View {
    #[expect(clippy::wildcard_enum_match_arm, reason = "other keys do nothing")]
    fn press(&mut self, key: KeyCode) {
        match key {
            KeyCode::Tab => {
                let next = screen::shown(&self.samples, self.chosen.as_deref()) + 1;
                let next = self.samples.get(next).or(self.samples.first());
                self.chosen = next.map(|sample| sample.address.clone());
            }
            KeyCode::Char('c') if self.detail == Detail::Shards => self.detail = Detail::Clients,
            KeyCode::Char('c') => self.detail = Detail::Shards,
            KeyCode::Char('p') => self.chosen = None,
            KeyCode::Up => self.scrolled = self.scrolled.saturating_sub(1),
            KeyCode::Down => self.scrolled += 1,
            _ => {}
        }
    }

    fn draw(&mut self) -> io::Result<()> {
        let (columns, rows) = terminal::size()?;
        let lines = screen::lines(
            &self.samples,
            self.chosen.as_deref(),
            self.detail,
            columns.into(),
        );
        let head = [HELP, ""].map(|text| Line {
            text: text.into(),
            style: Style::Plain,
        });
        let hidden = (head.len() + lines.len()).saturating_sub(rows.into());
        self.scrolled = self.scrolled.min(hidden);
        let mut shown = head.iter().chain(lines.iter().skip(self.scrolled));
        let mut frame = Vec::new();
        for row in 0..rows {
            queue!(frame, cursor::MoveTo(0, row), Clear(ClearType::CurrentLine))?;
            if let Some(line) = shown.next() {
                let text: String = line.text.chars().take(columns.into()).collect();
                let styled = match line.style {
                    Style::Plain => text.stylize(),
                    Style::Heading => text.reverse(),
                    Style::Chosen => text.bold(),
                    Style::Trouble => text.red(),
                };
                queue!(frame, PrintStyledContent(styled))?;
            }
        }
        let mut out = io::stdout().lock();
        out.write_all(&frame)?;
        out.flush()
    }
}
