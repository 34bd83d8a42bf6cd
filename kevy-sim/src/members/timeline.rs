//! What happened to a cluster, as lines of text and as a picture: members as lanes, their roles and epochs, what went wrong, and
//! which writes were acknowledged by whom.

use std::fmt::Write as _;
use std::time::Duration;

/// What a member says that it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum Role {
    /// It does not run.
    Down,
    /// It follows, or waits.
    #[default]
    Follower,
    /// It asks for votes.
    Candidate,
    /// It has them, and catches up.
    Elected,
    /// It writes.
    Primary,
    /// It is primary without a lease.
    Fenced,
}

/// Something that happened to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    /// When, in true time.
    pub at: Duration,
    /// To whom; as many as there are members, or more: to all.
    pub member: usize,
    /// What.
    pub what: What,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum What {
    /// It says that it is this, in an epoch (0: not said).
    Role(Role, u64),
    /// Something was done to it.
    Trouble(String),
    /// It says so, or its files do.
    Says(String),
    /// It acknowledged a write.
    Acknowledged,
}

/// A timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeline {
    /// One line for each thing that happened; acknowledged writes of one member one after the other on one line.
    pub text: String,
    /// The picture.
    pub svg: String,
}

impl Timeline {
    pub(crate) fn draw(moments: &[Moment], members: usize, end: Duration, title: &str) -> Self {
        Self {
            text: text(moments, members),
            svg: svg(moments, members, end, title),
        }
    }
}

fn who(member: usize, members: usize) -> String {
    if member < members {
        format!("n{member}")
    } else {
        "all".into()
    }
}

fn text(moments: &[Moment], members: usize) -> String {
    let mut lines = String::new();
    let mut acknowledged: Option<(usize, u64, Duration, Duration)> = None;
    let flush = |lines: &mut String, run: Option<(usize, u64, Duration, Duration)>| {
        if let Some((member, count, from, to)) = run {
            let (from, to) = (from.as_secs_f64(), to.as_secs_f64());
            // Writing to a string cannot fail.
            let _ = writeln!(
                lines,
                "{from:>10.3} n{member} acknowledges {count} until {to:.3}"
            );
        }
    };
    for moment in moments {
        let (at, member) = (moment.at, moment.member);
        if moment.what == What::Acknowledged {
            acknowledged = match acknowledged {
                Some((same, count, from, _)) if same == member => Some((same, count + 1, from, at)),
                other => {
                    flush(&mut lines, other);
                    Some((member, 1, at, at))
                }
            };
            continue;
        }
        flush(&mut lines, acknowledged.take());
        let what = match &moment.what {
            What::Role(role, 0) => format!("{role:?}"),
            What::Role(role, epoch) => format!("{role:?} of epoch {epoch}"),
            What::Trouble(what) => format!("! {what}"),
            What::Says(what) => what.clone(),
            What::Acknowledged => String::new(),
        };
        let name = who(member, members);
        let _ = writeln!(lines, "{:>10.3} {name} {what}", at.as_secs_f64());
    }
    flush(&mut lines, acknowledged);
    lines
}

/// Units of the picture.
const SECOND: f64 = 24.0;
const LANE: f64 = 56.0;
const LEFT: f64 = 40.0;
const TOP: f64 = 40.0;

fn colour(role: Role) -> &'static str {
    match role {
        Role::Down => "#222222",
        Role::Follower => "#cfd8dc",
        Role::Candidate => "#ffe082",
        Role::Elected => "#aed581",
        Role::Primary => "#43a047",
        Role::Fenced => "#e57373",
    }
}

fn svg(moments: &[Moment], members: usize, end: Duration, title: &str) -> String {
    let x = |at: Duration| LEFT + at.as_secs_f64() * SECOND;
    let y = |member: usize| TOP + member.min(members) as f64 * LANE;
    let (width, height) = (x(end) + LEFT, TOP + (members + 1) as f64 * LANE);
    let mut picture = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(
        picture,
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width:.0}\" height=\"{height:.0}\" \
         font-family=\"sans-serif\" font-size=\"10\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n\
         <text x=\"4\" y=\"14\">{}</text>",
        escaped(title)
    );
    for second in (0..=end.as_secs()).step_by(5) {
        let at = x(Duration::from_secs(second));
        let _ = writeln!(
            picture,
            "<line x1=\"{at:.1}\" y1=\"{TOP}\" x2=\"{at:.1}\" y2=\"{height:.0}\" stroke=\"#eeeeee\"/>\
             <text x=\"{at:.1}\" y=\"{}\">{second} s</text>",
            TOP - 6.0
        );
    }
    for member in 0..members {
        let _ = writeln!(
            picture,
            "<text x=\"4\" y=\"{:.1}\">n{member}</text>",
            y(member) + 14.0
        );
        let mut now = (Duration::ZERO, Role::default(), 0);
        let of_it = moments.iter().filter(|moment| moment.member == member);
        for moment in of_it {
            if let What::Role(role, epoch) = moment.what {
                bar(
                    &mut picture,
                    (x(now.0), x(moment.at), y(member)),
                    now.1,
                    now.2,
                );
                now = (moment.at, role, epoch);
            }
        }
        bar(&mut picture, (x(now.0), x(end), y(member)), now.1, now.2);
    }
    for moment in moments {
        let (at, top) = (x(moment.at), y(moment.member));
        let _ = match &moment.what {
            What::Role(..) => Ok(()),
            What::Says(what) => writeln!(
                picture,
                "<text x=\"{at:.1}\" y=\"{:.1}\" fill=\"#37474f\">{}</text>",
                top + 50.0,
                escaped(what)
            ),
            What::Acknowledged => writeln!(
                picture,
                "<line x1=\"{at:.1}\" y1=\"{:.1}\" x2=\"{at:.1}\" y2=\"{:.1}\" stroke=\"#1565c0\"/>",
                top + 20.0,
                top + 28.0
            ),
            What::Trouble(what) => writeln!(
                picture,
                "<circle cx=\"{at:.1}\" cy=\"{:.1}\" r=\"2\" fill=\"#b71c1c\"/>\
                 <text x=\"{:.1}\" y=\"{:.1}\" fill=\"#b71c1c\">{}</text>",
                top + 36.0,
                at + 3.0,
                top + 40.0,
                escaped(what)
            ),
        };
    }
    picture.push_str("</svg>\n");
    picture
}

fn bar(picture: &mut String, (from, to, top): (f64, f64, f64), role: Role, epoch: u64) {
    let fill = colour(role);
    // Writing to a string cannot fail.
    let _ = writeln!(
        picture,
        "<rect x=\"{from:.1}\" y=\"{top:.1}\" width=\"{:.1}\" height=\"18\" fill=\"{fill}\"/>",
        (to - from).max(0.0)
    );
    if epoch > 0 {
        let _ = writeln!(
            picture,
            "<text x=\"{:.1}\" y=\"{:.1}\">{epoch}</text>",
            from + 2.0,
            top + 13.0
        );
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_on_it() {
        let at = |secs, member, what| Moment {
            at: Duration::from_secs(secs),
            member,
            what,
        };
        let moments = [
            at(6, 1, What::Role(Role::Primary, 3)),
            at(7, 1, What::Acknowledged),
            at(8, 1, What::Acknowledged),
            at(9, 0, What::Trouble("isolated <both>".into())),
            at(9, 3, What::Trouble("healed".into())),
        ];
        let drawn = Timeline::draw(&moments, 3, Duration::from_secs(10), "seed 1");
        assert_eq!(
            drawn.text,
            "     6.000 n1 Primary of epoch 3\n     7.000 n1 acknowledges 2 until 8.000\n     \
             9.000 n0 ! isolated <both>\n     9.000 all ! healed\n"
        );
        assert!(drawn.svg.contains("isolated &lt;both>"));
        assert!(drawn.svg.contains(colour(Role::Primary)));
        assert!(drawn.svg.ends_with("</svg>\n"));
    }
}
