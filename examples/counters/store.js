import { createHash } from "node:crypto";
import fs from "node:fs";
import { dirname, join, resolve } from "node:path";

/** One file for each repository. All methods are synchronous, so that calls cannot interleave. */
export class Store {
  #directory;

  /** @param {string} directory Its parent must exist. */
  constructor(directory) {
    this.#directory = resolve(directory);
    if (!fs.existsSync(directory)) fs.mkdirSync(directory);
    sync(dirname(this.#directory));
  }

  /**
   * A repository that does not exist is empty.
   * @param {string} path
   */
  read(path) {
    try {
      return fs.readFileSync(this.#file(path));
    } catch (error) {
      if (/** @type {NodeJS.ErrnoException} */ (error).code === "ENOENT") return Buffer.alloc(0);
      throw error;
    }
  }

  /**
   * Replaces a repository in one step. No data removes it.
   * @param {string} path
   * @param {Buffer} data
   */
  write(path, data) {
    if (data.length === 0) {
      fs.rmSync(this.#file(path), { force: true });
    } else {
      const temporary = join(this.#directory, "new");
      fs.writeFileSync(temporary, data);
      sync(temporary);
      fs.renameSync(temporary, this.#file(path));
    }
    try {
      sync(this.#directory);
    } catch (error) {
      // An error status would promise that nothing has changed. After a crash, this replica gets a snapshot.
      console.error(error);
      process.exit(1);
    }
  }

  /**
   * The path comes from clients. Its hash cannot be too long, or leave the directory.
   * @param {string} path
   */
  #file(path) {
    return join(this.#directory, `${createHash("sha256").update(path).digest("hex")}.json`);
  }
}

/** @param {string} file */
function sync(file) {
  const descriptor = fs.openSync(file, "r");
  try {
    fs.fsyncSync(descriptor);
  } finally {
    fs.closeSync(descriptor);
  }
}
