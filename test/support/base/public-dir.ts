// A temporary directory that every user may read and execute from. The users that tests run as
// cannot read a checkout under /root. So the runtime and the programs are copied here, and child
// processes start here.
import {
  chmodSync,
  copyFileSync,
  linkSync,
  mkdtempSync,
  realpathSync,
  rmSync,
  statSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

export class PublicDir {
  readonly directory: string;
  /** Path of the JavaScript runtime. */
  readonly runtime: string;
  readonly #programs = new Map<string, Promise<string>>();

  constructor(name: string) {
    this.directory = mkdtempSync(join(tmpdir(), `${name}-`));
    chmodSync(this.directory, 0o755);
    this.runtime = this.link(process.execPath, "runtime");
  }

  remove(): void {
    rmSync(this.directory, { recursive: true, force: true });
  }

  copy(from: string, name: string): string {
    const path = join(this.directory, name);
    copyFileSync(from, path);
    chmodSync(path, 0o755);
    return path;
  }

  /**
   * Like `copy`, for a large executable, but makes a hard link if it can. Replace the result only by
   * a rename, and never change its owner or mode.
   */
  link(from: string, name: string): string {
    if ((statSync(from).mode & 0o755) !== 0o755) return this.copy(from, name);
    const path = join(this.directory, name);
    rmSync(path, { force: true });
    try {
      linkSync(realpathSync(from), path);
      return path;
    } catch {
      return this.copy(from, name); // another file system, or another user's file
    }
  }

  /**
   * Bundles a TypeScript program and its imports into one file, and returns its path. Each source
   * is built once.
   */
  program(source: string): Promise<string> {
    const made = this.#programs.get(source) ?? this.#build(source);
    this.#programs.set(source, made);
    return made;
  }

  async #build(source: string): Promise<string> {
    const built = await Bun.build({ entrypoints: [source], target: "bun", outdir: this.directory });
    const path = built.outputs[0]?.path;
    if (path === undefined) throw new Error(`${source} does not build`);
    chmodSync(path, 0o644);
    return path;
  }
}
