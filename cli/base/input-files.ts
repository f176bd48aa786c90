// Reads the files that a user gives to a command, within their limits. `-` is standard input.
import { DOCUMENTS_MAX, INPUT_BYTES_MAX } from "#agent/api/input-limits.ts";
import type { InputFile } from "#agent/api/yaml/documents.ts";
import { codeOf } from "#agent/base/errors.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { CommandFailure } from "./failure.ts";
import type { Terminal } from "./terminal.ts";

/** Reads files of documents. They share one limit. */
export async function readInputFiles(
  paths: readonly string[],
  terminal: Terminal,
): Promise<InputFile[]> {
  if (paths.length > DOCUMENTS_MAX)
    throw new CommandFailure(`the input has more than ${DOCUMENTS_MAX} files`, "split it");
  const files: InputFile[] = [];
  let length = 0;
  for (const path of paths) {
    const text = await readInput(path, terminal, INPUT_BYTES_MAX);
    length += text.length;
    if (length > INPUT_BYTES_MAX)
      throw new CommandFailure(`the files have more than ${INPUT_BYTES_MAX} bytes`, "split them");
    files.push({ location: path === "-" ? "stdin" : path, text });
  }
  return files;
}

/** The default limit is SMALL_FILE_BYTES_MAX. */
export async function readInput(path: string, terminal: Terminal, bytesMax?: number) {
  try {
    return path === "-" ? await terminal.readStdin(bytesMax) : readBoundedText(path, bytesMax);
  } catch (error) {
    const code = codeOf(error);
    if (code === undefined) throw error;
    throw new CommandFailure(
      `cannot read ${path}: ${code === "ENOENT" ? "there is no such file" : code}`,
      "check its path and permissions",
    );
  }
}
