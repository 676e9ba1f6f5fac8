/** The CA certificates that a client trusts, which can change while it runs. */

import { X509Certificate } from 'node:crypto';
import { readFileSync, statSync } from 'node:fs';
import { resolve } from 'node:path';

import { invalid, textOf } from './errors.js';

export class CaFile {
  /** The same object for as long as the content is the same. */
  pem: Buffer;
  readonly #path: string;

  constructor(path: string) {
    this.pem = readCertificates(path);
    // JavaScript programs also pass a file URL.
    this.#path = typeof path === 'string' ? resolve(path) : path;
  }

  reload(): Buffer {
    try {
      // A pipe can be read only once.
      const pem = statSync(this.#path).isFile() ? readCertificates(this.#path) : this.pem;
      if (!pem.equals(this.pem)) this.pem = pem;
    } catch {
      // A file that is being replaced may be missing or incomplete.
    }
    return this.pem;
  }
}

function readCertificates(path: string): Buffer {
  try {
    // PEM is ASCII. This drops byte order marks, also those within joined files, and reads UTF-16.
    const pem = Buffer.from(readFileSync(path).filter((byte) => byte > 0 && byte < 0x80));
    // Node.js would ignore an invalid file, and then distrust every node.
    new X509Certificate(pem);
    return pem;
  } catch (error) {
    throw invalid(`cannot read PEM certificates from ${path}: ${textOf(error)}`);
  }
}
