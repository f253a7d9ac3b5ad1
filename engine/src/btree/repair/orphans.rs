//! Rebuilds a branch from its children, the *orphans*: pages that the free map marks as used, and
//! that no other page refers to.
//!
//! The *candidates* of a damaged branch are the orphans with its tree, its keys and the level below
//! it. They are its children if their entry and byte counts add up to those of the branch.
//!
//! Pages of earlier releases do not name their tree, so the candidates of several damaged branches
//! may mix. A branch then takes the only run of adjacent candidates that adds up. Such a choice
//! counts only if each damaged branch finds its children that way, and no orphan is left.

use rustc_hash::FxHashSet;

use super::separators;
use super::survey::{Spot, Survey, read};
use crate::backend::{Sums, TreeId};
use crate::btree::page::{
    Child, Kind, MAX_DEPTH, META_PAGES, PageNumber, StateNumber, TreePage, is_in, joined, minus,
    plus, run_pages, validate,
};

/// A subtree that has lost its parent.
pub(super) struct Orphan {
    pub(super) child: Child,
    tree: Option<TreeId>,
    level: u8,
    birth: StateNumber,
    /// The lowest and the highest key in the subtree.
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
}

/// Returns the content of the branch `number`, or `None` if its children are not certain.
pub(super) fn rebuild(survey: &Survey<'_>, number: PageNumber) -> Option<Vec<u8>> {
    let holes = &survey.holes;
    let wanted = holes.iter().position(|hole| hole.link.page == number)?;
    let hole = &holes[wanted];
    let orphans = find(survey);
    let mut children: Vec<_> = orphans.iter().filter(|it| it.may_fill(hole)).collect();
    if !are_children(&children, hole) {
        children = share_out(&orphans, holes)?.swap_remove(wanted);
    }
    let mut page = separators::branch_of(&children, children[0].level + 1)?;
    // A birth below the real one is safe: the page is then kept for more readers than need it.
    page.identify(children.iter().map(|it| it.birth).max()?, number);
    page.set_tree(Some(hole.tree));
    validate(&page).ok()?;
    Some(page.sealed_bytes())
}

/// Returns all orphans in the order of their keys.
fn find(survey: &Survey<'_>) -> Vec<Orphan> {
    let mut unreached = Vec::new();
    let mut adopted = FxHashSet::default();
    let mut number = PageNumber(META_PAGES);
    let end = survey.end();
    while number.0 < end {
        let mut pages = 1;
        if is_unreached(survey, number) {
            match survey.page(number) {
                Some((page, _)) if page.is_leaf() => unreached.push(number),
                Some((page, _)) => {
                    unreached.push(number);
                    adopted.extend((0..page.count()).map(|index| page.child_page(index)));
                }
                None => pages = pages_of_run(survey, number).unwrap_or(1),
            }
        }
        number = number + pages;
    }
    let tops = unreached.into_iter().filter(|it| !adopted.contains(it));
    let mut orphans: Vec<_> = tops.filter_map(|it| Orphan::at(survey, it)).collect();
    orphans.sort_unstable_by(|one, other| one.first.cmp(&other.first));
    orphans
}

fn is_unreached(survey: &Survey<'_>, number: PageNumber) -> bool {
    let segment = survey.checkpointed.segments.get(number.group());
    is_in(&survey.checkpointed.live, number)
        && !survey.reached.contains(number.0)
        && !segment.is_some_and(|it| it.exists())
}

/// Returns the length of the overflow run that starts at `number`. Its value may resemble pages.
fn pages_of_run(survey: &Survey<'_>, number: PageNumber) -> Option<u64> {
    let page = TreePage::parse(&read(survey.file, number)?);
    let is_run = page.kind() == Some(Kind::Overflow) && page.number() == number;
    is_run.then(|| run_pages(page.run_length()))
}

impl Orphan {
    fn at(survey: &Survey<'_>, number: PageNumber) -> Option<Self> {
        let (page, _) = survey.page(number)?;
        Some(Self {
            child: page.as_child(number),
            tree: page.tree(),
            level: page.level(),
            birth: page.birth(),
            first: outermost_key(survey, page.clone(), |_| 0)?,
            last: outermost_key(survey, page, |page| page.count() - 1)?,
        })
    }

    fn may_fill(&self, hole: &Spot) -> bool {
        let is_below = |level| self.level.checked_add(1) == Some(level);
        self.tree.is_none_or(|tree| tree == hole.tree)
            && usize::from(self.level) < MAX_DEPTH
            && hole.link.level.is_none_or(is_below)
            && self.birth <= hole.link.birth
            && hole.keys.contains(&self.first)
            && hole.keys.contains(&self.last)
    }
}

fn outermost_key(
    survey: &Survey<'_>,
    mut page: TreePage,
    slot: fn(&TreePage) -> usize,
) -> Option<Vec<u8>> {
    for _ in 0..MAX_DEPTH {
        if page.is_leaf() {
            return (page.count() > 0).then(|| joined(page.key_parts(slot(&page))));
        }
        (page, _) = survey.page(page.child_page(slot(&page)))?;
    }
    None
}

/// Returns whether `orphans` add up to `hole`, have one level, and do not overlap.
fn are_children(orphans: &[&Orphan], hole: &Spot) -> bool {
    let sums = orphans.iter().map(|it| it.child.sums);
    let follows = |pair: &[&Orphan]| pair[0].level == pair[1].level && pair[0].last < pair[1].first;
    !orphans.is_empty()
        && sums.fold(Sums::default(), plus) == hole.link.sums
        && orphans.windows(2).all(follows)
}

/// Returns the children of each of `holes`, if each has its own and no orphan is left.
fn share_out<'o>(orphans: &'o [Orphan], holes: &[Spot]) -> Option<Vec<Vec<&'o Orphan>>> {
    let mut left: Vec<_> = orphans.iter().collect();
    let mut shares = vec![Vec::new(); holes.len()];
    // Each share that is taken may make the next one certain.
    for _ in holes {
        let mut open = (0..holes.len()).filter(|index| shares[*index].is_empty());
        let (index, share) =
            open.find_map(|index| Some((index, only_run(&left, &holes[index])?)))?;
        left.retain(|orphan| share.iter().all(|it| it.child != orphan.child));
        shares[index] = share;
    }
    left.is_empty().then_some(shares)
}

/// Returns the adjacent candidates that add up to `hole`, unless several runs do.
fn only_run<'o>(orphans: &[&'o Orphan], hole: &Spot) -> Option<Vec<&'o Orphan>> {
    let mut candidates = orphans.to_vec();
    candidates.retain(|it| it.may_fill(hole));
    let mut runs = Vec::new();
    let mut start = 0;
    let mut sums = Sums::default();
    for (end, orphan) in candidates.iter().enumerate() {
        sums = plus(sums, orphan.child.sums);
        while start < end && sums.entries > hole.link.sums.entries {
            sums = minus(sums, candidates[start].child.sums);
            start += 1;
        }
        if sums == hole.link.sums && are_children(&candidates[start..=end], hole) {
            runs.push(start..=end);
        }
    }
    let [run] = &runs[..] else { return None };
    Some(candidates[run.clone()].to_vec())
}
