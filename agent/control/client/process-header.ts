// Identifies this agent process to the config server. See PROCESS_HEADER.
import { PROCESS_HEADER } from "#agent/api/session/session.ts";

let id: string | undefined;

export function processHeader(): Readonly<Record<string, string>> {
  id ??= crypto.randomUUID();
  return { [PROCESS_HEADER]: id };
}
