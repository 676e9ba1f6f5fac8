// A Chromium tab on the console.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { delimiter, join } from 'node:path';

import { TIMEOUT_MS } from './cluster.mjs';

const load = createRequire(import.meta.url);
const DESKTOP = { width: 1280, height: 800 };
const PHONE = { width: 375, height: 740 };

export class Tab {
  /** @type {string[]} */
  errors = [];
  /** @type {any} */
  page;
  url = '';

  /** @param {string} url */
  async launch(url) {
    const onPath = (process.env.PATH ?? '').split(delimiter).map((folder) => join(folder, 'chromium'));
    const executablePath = process.env.CHROMIUM ?? onPath.find(existsSync);
    assert.ok(executablePath, 'install chromium, or set CHROMIUM to its path');
    const browser = await load('playwright-core').chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-quic'] });
    this.url = url;
    this.page = await browser.newPage({ viewport: DESKTOP });
    this.page.setDefaultTimeout(TIMEOUT_MS);
    this.page.on('pageerror', (/** @type {Error} */ error) => this.errors.push(error.message));
    this.page.on('console', (/** @type {any} */ line) => line.type() === 'error' && this.errors.push(`${line.text()} ${line.location().url}`));
    return this;
  }

  /** @param {string} view */
  async open(view) {
    await this.page.goto(`${this.url}/console/${view}`);
    await this.loaded();
  }

  loaded() {
    return this.page.locator('#app[aria-busy=false] main:not(:has(#failure))').waitFor();
  }

  /** @param {string} token */
  async signIn(token) {
    await this.page.getByLabel('API key or token').fill(token);
    await this.click('button', 'Sign in');
  }

  /**
   * @param {string} role
   * @param {string} name
   */
  async click(role, name) {
    await this.page.getByRole(role, { name, exact: true }).first().click();
    await this.loaded();
  }

  /** @param {string | RegExp} text */
  sees(text, within = 'main') {
    return this.page.locator(within).getByText(text).filter({ visible: true }).first().waitFor();
  }

  /**
   * Opens a dialog, checks its question, fills it in and submits it.
   * @param {string} button
   * @param {string} question
   * @param {Record<string, string>} [fields]
   */
  async confirm(button, question, fields = {}) {
    await this.click('button', button);
    await this.sees(question, 'dialog');
    const dialog = this.page.locator('dialog');
    for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label).fill(value);
    await dialog.locator('[type=submit]').click();
    await dialog.waitFor({ state: 'hidden' });
    await this.loaded();
  }

  /**
   * Checks accessibility and overflow on a phone in the dark theme, and on a desktop in the light one.
   * @param {string} name Names the screenshots, which are saved if SCREENSHOTS is a directory.
   */
  async audit(name) {
    const { page } = this;
    if (await page.evaluate('!window.axe')) await page.evaluate(load('axe-core').source);
    // The view must hold still while axe walks it.
    await page.evaluate('document.documentElement.dataset.frozen = ""');
    for (const viewport of [PHONE, DESKTOP]) {
      await page.setViewportSize(viewport);
      await page.emulateMedia({ colorScheme: viewport === PHONE ? 'dark' : 'light' });
      if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}-${viewport.width}.png`), fullPage: true, caret: 'initial' });
      /** @type {{id: string, impact: string, nodes: {html: string}[]}[]} */
      const violations = await page.evaluate('axe.run({ resultTypes: ["violations"], preload: false }).then((result) => result.violations)');
      for (const { id, impact, nodes } of violations) {
        if (['serious', 'critical'].includes(impact)) this.errors.push(`${name} at ${viewport.width}: ${id}: ${nodes[0].html}`);
      }
      if (await page.evaluate('document.documentElement.scrollWidth > innerWidth')) this.errors.push(`${name} overflows at ${viewport.width}`);
    }
    await page.evaluate('delete document.documentElement.dataset.frozen');
  }
}
