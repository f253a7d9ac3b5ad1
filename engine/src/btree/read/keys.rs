//! Lists the keys of a tree without reading values, and goes on after damaged pages.

use std::ops::ControlFlow;

use crate::backend::{KeySpan, ListVisitor, Listed};
use crate::btree::file::StateView;
use crate::btree::page::{MAX_DEPTH, PageNumber, joined};

/// Visits the keys in the subtree at `number`, whose possible keys are `span`.
pub(crate) fn list(
    view: StateView<'_>,
    number: PageNumber,
    span: &KeySpan,
    depth: usize,
    visit: &mut ListVisitor<'_>,
) -> ControlFlow<()> {
    let Some(page) = view.intact_page(number).ok().filter(|_| depth < MAX_DEPTH) else {
        return visit(Listed::Lost(span));
    };
    let mut slots = 0..page.count();
    if page.is_leaf() {
        return slots.try_for_each(|slot| visit(Listed::Key(&joined(page.key_parts(slot)))));
    }
    slots.try_for_each(|slot| {
        let span = span.of_child(page, slot);
        list(view, page.child_page(slot), &span, depth + 1, visit)
    })
}
