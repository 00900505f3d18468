//! Replication status: which members have the same settings as this node. Shown after a write, and
//! updated while the page is open.

use maud::{Markup, html};
use peerage_api::members::{Member, MemberState};

use super::view::View;

/// Whether a member has the latest settings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Held {
    Yes,
    /// Online and still syncing.
    Taking,
    /// Offline.
    Absent,
}

impl View {
    /// Returns the number of members in sync with this node, and the total.
    pub(super) fn in_step(&self) -> (usize, usize) {
        let Some(own) = self.own_digest() else { return (0, 0) };
        let held = self.current().filter(|member| held(member, Some(own)) == Held::Yes).count();
        (held, self.current().count())
    }

    /// Returns whether any member is still syncing the latest settings.
    pub(super) fn is_taken(&self) -> bool {
        let own = self.own_digest();
        own.is_some() && self.current().any(|member| held(member, own) == Held::Taking)
    }

    fn own_digest(&self) -> Option<&str> {
        self.current().find(|member| member.is_self)?.digest.as_deref()
    }

    /// Renders one tick per member, then lists the members that are not in sync, with the reason.
    pub(super) fn receipt(&self) -> Markup {
        let (words, own) = (&self.words().state, self.own_digest());
        if own.is_none() {
            // A user who may not view this node does not see its replication status either.
            return Markup::default();
        }
        let (count, all) = self.in_step();
        let others: Vec<_> = self.current().filter(|m| held(m, own) != Held::Yes).collect();
        html! {
            div.roll role="img" aria-label=((words.held_roll)(count, all)) {
                @for member in self.current() {
                    @match held(member, own) {
                        Held::Yes => { i {} }
                        Held::Taking => { i.none {} }
                        Held::Absent => { i.stale {} }
                    }
                }
            }
            // While a sync is in progress, the page refreshes sooner.
            p data-again[self.is_taken()] { ((words.held)(count, all)) }
            @if !others.is_empty() {
                ul {
                    @for member in others {
                        @let absent = held(member, own) == Held::Absent;
                        li {
                            span.s.wrap.(if absent { "stale" } else { "turning" }) {
                                span {
                                    b { (member.name) } " "
                                    (if absent { words.offline } else { words.taking })
                                    @for told in &member.notices { ". " span lang="en" { (told.message) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn held(member: &Member, own: Option<&str>) -> Held {
    match &member.state {
        _ if member.is_self => Held::Yes,
        MemberState::Down => Held::Absent,
        _ if own.is_some() && member.digest.as_deref() == own => Held::Yes,
        _ => Held::Taking,
    }
}
