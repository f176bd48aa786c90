// A temporary directory that every user may read and execute from. The users that tests run as
// cannot read a checkout under /root. So the runtime and the programs are copied here, and child
// processes start here.
import { chmodSync, copyFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

export class PublicDir {
  readonly directory: string;
  /** Path of the copied JavaScript runtime. */
  readonly runtime: string;
  readonly #programs = new Map<string, Promise<string>>();

  constructor(name: string) {
    this.directory = mkdtempSync(join(tmpdir(), `${name}-`));
    chmodSync(this.directory, 0o755);
    this.runtime = this.copy(process.execPath, "runtime");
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
