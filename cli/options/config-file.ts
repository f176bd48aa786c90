// Reads an options file for a service: command-line options, one per line and without dashes. The
// same parser validates both forms, so a file accepts exactly the command line's options and
// ignores nothing.
//
//   # /etc/ironmesh/agent.conf
//   metrics 10.0.0.5:15020
//   no-dns
import { readFileSync, statSync } from "node:fs";
import { usage } from "#cli/base/failure.ts";

const FILE_BYTES_MAX = 65_536;
const LINE = /^([a-z][a-z0-9-]*)(?:\s+(\S.*))?$/;

/** Converts the file to command-line arguments. Throws with the line number for an invalid line. */
export function argsOfConfigFile(path: string): string[] {
  return read(path)
    .split("\n")
    .flatMap((text, index) => {
      const line = text.trim();
      if (line === "" || line.startsWith("#")) return [];
      const [, name, value] = LINE.exec(line) ?? [];
      if (name === undefined)
        throw usage(
          `${path}:${index + 1}: ${JSON.stringify(line.slice(0, 80))} is not an option`,
          "write `name value`, as on the command line without the dashes, or `# a comment`",
        );
      // A template that fails to expand its line breaks would otherwise hide options inside a path or a name.
      if (line.includes("\\n"))
        throw usage(
          `${path}:${index + 1}: the line contains a literal \\n`,
          "write each option on its own line",
        );
      if (name === "config" || name === "check-config")
        throw usage(`${path}:${index + 1}: a file of options cannot name another one`);
      return value === undefined ? [`--${name}`] : [`--${name}=${value}`];
    });
}

function read(path: string): string {
  try {
    const { size } = statSync(path);
    if (size > FILE_BYTES_MAX)
      throw usage(`${path} has ${size} bytes: a file of options has at most ${FILE_BYTES_MAX}`);
    return readFileSync(path, "utf8");
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === undefined) throw error;
    throw usage(`${path} cannot be read: ${code}`, "name an existing file of options");
  }
}
