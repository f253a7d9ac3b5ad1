// The dialog that confirms a change.
//
// Invariants:
// - One confirmation sends at most one request.
// - A cancelled change is never sent. A sent change cannot be taken back, so the dialog stays until it has the reply.

/** The time after which the outcome of a sent change counts as unknown. */
const CHANGE_PATIENCE_MS = 20_000;
const UNKNOWN_OUTCOME = 'The change was sent, but not confirmed. It may still take effect, so check the result.';

/**
 * @typedef {object} Question
 * @property {string} heading
 * @property {string | false} [text]
 * @property {Content} [fields] The subject of the change, or the fields of a form.
 * @property {string} action The label of the button that confirms.
 * @property {() => string} toCommand Returns the equivalent command.
 * @property {() => Promise<void>} [check] Fails if the subject has changed, for a request that cannot check that.
 * @property {() => Promise<unknown>} run Makes the change.
 */

const questionDialog = /** @type {HTMLDialogElement} */ (document.getElementById('question'));

/**
 * The open question, and the stage of its change. `mayApply` is set once an attempt has had no clear outcome.
 * @type {{ question: Question, stage: 'asking' | 'checking' | 'sent', mayApply: boolean } | null}
 */
let asked = null;

/**
 * Returns a button for a change, or nothing in a console that only reads.
 * @param {string} text
 * @param {() => Question | Promise<Question>} toQuestion
 */
function changeButton(text, toQuestion) {
  const open = async () => {
    const { ended } = session;
    const question = await toQuestion();
    if (!asked && !ended.signal.aborted) ask(question);
  };
  return canChange && h('button', { type: 'button', 'data-key': text, onclick: open }, text);
}

/** @param {Question} question */
function ask(question) {
  const { heading, text, fields, toCommand } = question;
  const showCommand = () => show('equivalent', copyable(toCommand()));
  asked = { question, stage: 'asking', mayApply: false };
  questionDialog.replaceChildren(h('form', { onsubmit: confirmChange, oninput: showCommand },
    h('h2', null, heading), text && paragraph(text), fields,
    h('p.soft', null, 'The same on the command line:'), h('div', { id: 'equivalent' }),
    h('div', { id: 'outcome', role: 'alert' }), h('div.buttons', { id: 'choices' })));
  showCommand();
  showStage('asking');
  questionDialog.showModal();
}

/**
 * @param {'asking' | 'checking' | 'sent'} stage
 * @param {...Content} outcome
 */
function showStage(stage, ...outcome) {
  if (!asked) return;
  asked.stage = stage;
  const hasFields = Boolean(questionDialog.querySelector('input'));
  show('outcome', asked.mayApply && h('p.bad', null, UNKNOWN_OUTCOME), outcome);
  // A disabled button would lose the focus.
  show('choices',
    h('button', { type: 'button', autofocus: !hasFields, 'aria-disabled': String(stage === 'sent'), onclick: cancelQuestion },
      asked.mayApply ? 'Close' : 'Cancel'),
    h('button.main', { 'aria-disabled': String(stage !== 'asking'), onclick: ignoreSecondClick }, asked.question.action));
}

/**
 * Keeps the second click of a double click from confirming a conflict that the first has just shown.
 * @param {MouseEvent} event
 */
function ignoreSecondClick(event) {
  if (event.detail > 1) event.preventDefault();
}

/** @param {SubmitEvent} event */
async function confirmChange(event) {
  event.preventDefault();
  const own = asked;
  if (own?.stage !== 'asking') return;
  try {
    showStage('checking', h('p.soft', null, 'Waiting for the cluster…'));
    // A hung node would execute a change whenever it recovers. So it first has to answer a read that needs a quorum.
    await call('cluster/member/list', { linearizable: true }, CHANGE_PATIENCE_MS);
    await own.question.check?.();
    if (asked !== own) return;
    showStage('sent', h('p.soft', null, 'The change is sent, and cannot be cancelled. Waiting for the reply…'));
    await own.question.run();
    closeQuestion();
  } catch (error) {
    if (asked === own) showRefusal(error);
  }
  refresh();
}

/** @param {unknown} error */
function showRefusal(error) {
  if (!asked) return;
  const isOpen = asked.stage === 'sent' && isUndecided(error);
  asked.mayApply ||= isOpen;
  const effect = asked.mayApply ? '' : ' Nothing was changed.';
  showStage('asking', paragraph(explained(error) + effect, 'p.bad'), error instanceof Conflict && error.details);
}

function closeQuestion() {
  asked = null;
  questionDialog.close();
  questionDialog.replaceChildren();
}

/** @param {Event} event */
function cancelQuestion(event) {
  event.preventDefault();
  if (asked?.stage !== 'sent') closeQuestion();
}

/** Closes the question at the end of a session. Returns a sentence about its change, if there was one. */
function abandonQuestion() {
  const mayApply = asked?.stage === 'sent' || asked?.mayApply;
  const notice = asked && `The login has expired. ${mayApply ? UNKNOWN_OUTCOME : 'Your change was not made.'}`;
  closeQuestion();
  return notice;
}

questionDialog.onbeforeinput = (event) => {
  if (asked?.stage !== 'asking') event.preventDefault();
};
// A key that is held down confirms only once.
questionDialog.onkeydown = (event) => {
  if (event.repeat && event.key === 'Enter' && !(event.target instanceof HTMLTextAreaElement)) event.preventDefault();
};
questionDialog.oncancel = cancelQuestion;
// Browsers close a dialog at the second Escape in any case.
questionDialog.onclose = () => {
  if (questionDialog.open) return;
  if (asked?.stage === 'sent') questionDialog.showModal();
  else closeQuestion();
};
