// A browser tab, used as a person would. `VARVE_BROWSER` names the program: Chromium, Chrome or Firefox.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { after } from 'node:test';

import puppeteer from 'puppeteer-core';

import { PATIENCE_MS, eventually } from './waiting.js';

/** A host name that the browser resolves to this machine, to imitate DNS rebinding. */
export const REBOUND = 'attacker.example.com';
export const DESKTOP = { width: 1280, height: 1000 };
export const PHONE = { width: 390, height: 844 };

const { VARVE_BROWSER = 'chromium' } = process.env;

// Both browsers resolve every name to this machine or to nothing.
const FIREFOX = { browser: 'firefox', extraPrefsFirefox: { 'network.dns.forceResolve': '127.0.0.1' } };
const CHROMIUM = {
  pipe: true,
  args: [
    `--host-resolver-rules=MAP ${REBOUND} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1`,
    '--disable-gpu',
    '--disable-component-update',
    ...process.getuid?.() === 0 ? ['--no-sandbox'] : [],
  ],
};

const browser = await puppeteer.launch({
  ...VARVE_BROWSER.includes('firefox') ? FIREFOX : CHROMIUM,
  executablePath: execFileSync('sh', ['-c', 'command -v "$0"', VARVE_BROWSER], { encoding: 'utf8' }).trim(),
  acceptInsecureCerts: true,
  defaultViewport: DESKTOP,
  timeout: 2 * PATIENCE_MS,
  protocolTimeout: 2 * PATIENCE_MS,
});
after(() => browser.close());

class Tab {
  constructor(page) {
    this.page = page;
  }

  /** Returns the texts of the visible elements that match. */
  texts(selector) {
    return this.page.evaluate((selector) => [...document.querySelectorAll(selector)]
      .filter((node) => node.checkVisibility({ visibilityProperty: true }))
      .map((node) => node.textContent), selector);
  }

  /** Waits for a visible element with this text, and returns all its text. */
  sees(selector, text = '') {
    return eventually(async () => {
      const texts = await this.texts(selector);
      const found = texts.find((all) => all.includes(text));
      assert.ok(found !== undefined, `no ${selector} with "${text}" among ${JSON.stringify(texts).slice(0, 2000)}`);
      return found;
    });
  }

  /** Waits until the visible elements that match have exactly these texts. */
  seesOnly(selector, texts) {
    return eventually(async () => assert.deepEqual(await this.texts(selector), texts));
  }

  seesCount(selector, count) {
    return eventually(async () => assert.equal((await this.texts(selector)).length, count, selector));
  }

  /** Waits for a visible element with this text, and returns its handle. */
  async find(selector, text = '') {
    await this.sees(selector, text);
    return this.page.evaluateHandle((selector, text) => [...document.querySelectorAll(selector)]
      .find((node) => node.textContent.includes(text) && node.checkVisibility()), selector, text);
  }

  /** Clicks with the mouse. A click that misses, because the page has moved meanwhile, is dropped and repeated. */
  async click(selector, text = '', options = {}) {
    await eventually(async () => {
      const element = await this.find(selector, text);
      const aim = await element.evaluateHandle(aimAt);
      await element.scrollIntoView();
      await element.click(options);
      assert.ok(await aim.evaluate(({ hit }) => hit), `the click has missed ${selector}`);
    });
  }

  /** Replaces the text of a field. */
  async fill(selector, text) {
    const field = await this.find(selector);
    await field.evaluate((field, text) => {
      field.focus();
      field.select();
      document.execCommand(text ? 'insertText' : 'delete', false, text);
    }, text);
  }

  /** Types at the end of a field. */
  async append(selector, text) {
    const field = await this.find(selector);
    await field.evaluate((field) => {
      field.focus();
      field.setSelectionRange(field.value.length, field.value.length);
    });
    await this.page.keyboard.type(text);
  }

  press(key) {
    return this.page.keyboard.press(key);
  }

  async search(name) {
    await this.fill('#search input', name);
    await this.press('Enter');
  }

  async logIn(user, password = 'pw') {
    await this.fill('#login input[name=user]', user);
    await this.fill('#login input[name=password]', password);
    await this.press('Enter');
  }

  /** Confirms the open question, and waits until its change is made. */
  async confirm() {
    await this.click('#question button.main');
    await this.seesOnly('#question', []);
  }

  /** Confirms the open question, and waits for a refusal with this text. */
  async isRefused(text) {
    await this.click('#question button.main');
    return this.sees('#outcome .bad', text);
  }

  async closeDrawer() {
    await this.click('#key button', 'Close');
    await eventually(async () => assert.doesNotMatch(await this.hash(), /key=/));
  }

  hash() {
    return this.page.evaluate(() => location.hash);
  }

  /** Follows a link, as if it were pasted into the address bar. */
  visit(hash) {
    return this.page.evaluate((hash) => { location.hash = hash; }, hash);
  }

  go(steps) {
    return this.page.evaluate((steps) => history.go(steps), steps);
  }

  /** Returns all that the page holds, also in hidden elements, attributes and fields. */
  everything() {
    return this.page.evaluate(() => [...document.body.querySelectorAll(':scope > :not(script), input, textarea')]
      .map((node) => node.outerHTML + (node.value ?? '')).join('\n'));
  }
}

/** Runs in the page. Notes whether the next click hits `element`, and drops it otherwise. */
function aimAt(element) {
  window.aim?.done.abort();
  const aim = { hit: false, done: new AbortController() };
  window.aim = aim;
  document.addEventListener('click', (event) => {
    aim.hit = element.contains(event.target);
    if (aim.hit) return;
    event.preventDefault();
    event.stopPropagation();
  }, { capture: true, once: true, signal: aim.done.signal });
  return aim;
}

/** Opens a page. The test fails if the page throws, breaks its security policy, or runs a key as a script. */
export async function openTab(t, url, size = DESKTOP) {
  const page = await browser.newPage();
  const errors = [];
  page.setDefaultTimeout(PATIENCE_MS);
  // Firefox reports a WebSocket that does not open as an error of the page.
  page.on('pageerror', ({ message }) => /connection to .*wss?:/.test(message) || errors.push(message));
  page.on('console', (message) => /Content.Security.Policy/.test(message.text()) && errors.push(message.text()));
  page.on('dialog', (dialog) => errors.push(dialog.message()));
  t.after(() => page.close());
  // A hook that fails would keep the later ones from running.
  t.after(() => t.after(() => assert.deepEqual(errors, [])));
  await page.setViewport(size);
  await page.goto(url);
  return new Tab(page);
}
