// Resources of Istio and of the Gateway API in the shapes that people write them; each stands by itself. Names are changed.
import { readdirSync, readFileSync } from "node:fs";
import { parse } from "yaml";
import { kindOf } from "../../../agent/api/resource.ts";

const DIRECTORY = new URL("../../documents/", import.meta.url).pathname;

export interface UserDocument {
  /** `VirtualService default/reviews`; the Gateway API's Gateway is a `KubernetesGateway`. Several may have the same. */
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
    const { apiVersion, kind, metadata }: Named = parse(text);
    return {
      title: `${kindOf({ apiVersion, kind })} ${metadata.namespace ?? "default"}/${metadata.name}`,
      text,
    };
  });

/** The document of that title, to stand before others. */
export function userDocument(title: string): string {
  const found = USER_DOCUMENTS.find((one) => one.title === title);
  if (found === undefined) throw new Error(`no document is called ${title}`);
  return `---\n${found.text}\n---\n`;
}
