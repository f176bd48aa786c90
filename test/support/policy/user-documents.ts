// Istio and Gateway API resources as real users write them, with changed names. Each document is
// independent.
import { readdirSync, readFileSync } from "node:fs";
import { kindOf } from "#agent/api/kinds.ts";

const DIRECTORY = new URL("../../documents/", import.meta.url).pathname;

export interface UserDocument {
  /**
   * For example `VirtualService default/reviews`. The Gateway API's Gateway is a
   * `KubernetesGateway`. Titles are not unique.
   */
  readonly title: string;
  readonly text: string;
}

interface Named {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: { readonly name: string; readonly namespace?: string };
}

export const USER_DOCUMENTS: readonly UserDocument[] = readdirSync(DIRECTORY)
  .filter((name) => name.endsWith(".yaml"))
  .flatMap((name) => readFileSync(DIRECTORY + name, "utf8").split(/^---$/m))
  .map((text) => {
    const { apiVersion, kind, metadata } = Bun.YAML.parse(text) as Named;
    return {
      title: `${kindOf({ apiVersion, kind })} ${metadata.namespace ?? "default"}/${metadata.name}`,
      text,
    };
  });

/** The document with that title, between `---` separators. Throws if there is none. */
export function userDocument(title: string): string {
  const found = USER_DOCUMENTS.find((one) => one.title === title);
  if (found === undefined) throw new Error(`no document is called ${title}`);
  return `---\n${found.text}\n---\n`;
}
