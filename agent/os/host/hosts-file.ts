// Reads the static host names of /etc/hosts (hosts(5)), again whenever the file has changed.
import { readFileSync, statSync } from "node:fs";

export class HostsFile {
  readonly #path: string;
  #stamp = "";
  #byName: ReadonlyMap<string, readonly string[]> = new Map();

  constructor(path = "/etc/hosts") {
    this.#path = path;
  }

  /** The addresses of a lower-case name as they are written, in the file's order. */
  addressesOf(name: string): readonly string[] {
    try {
      const { ino, size, ctimeMs } = statSync(this.#path);
      const stamp = `${ino} ${size} ${ctimeMs}`;
      if (stamp !== this.#stamp) this.#byName = readNames(readFileSync(this.#path, "utf8"));
      this.#stamp = stamp;
      return this.#byName.get(name) ?? [];
    } catch {
      return []; // a host without the file
    }
  }
}

function readNames(text: string): Map<string, string[]> {
  const byName = new Map<string, string[]>();
  for (const line of text.toLowerCase().split("\n")) {
    const [address = "", ...names] = line.replace(/#.*/, "").trim().split(/\s+/);
    for (const name of names) byName.set(name, [...(byName.get(name) ?? []), address]);
  }
  return byName;
}
