// Links the changes, resources, services, workloads and hosts in a problem's text to their pages.
import { KINDS } from "#agent/api/kinds.ts";
import type { GraphView, LiveProblem } from "#agent/api/session/edges.ts";
import { addressOf, link } from "./ui/address.ts";
import { nodeAddress, serviceHostOf } from "./ui/parts.ts";

const KIND = `(?:${Object.keys(KINDS).join("|")}) (?=[\\w-]+/)`;
const RESOURCE = new RegExp(`^${KIND}`);
/** `Kind NAMESPACE/NAME`, or a word with an optional namespace. */
const NAME = new RegExp(`((?:${KIND})?(?:[\\w-]+/)?[\\w.*-]*\\w)`);
/** A host may have the name of any word, so it is linked only where the text announces one. */
const BEFORE_HOST = /\b(?:hosts?|on) (?:[\w.-]+(?:, | and ))*$/;
const BEFORE_CHARS_MAX = 1_000;

export function linkNames(text: string, problem: LiveProblem, { nodes }: GraphView): Node[] {
  // Nodes are sorted by id, so a service wins over a workload of the same name.
  const ids = new Map([
    ...nodes.map(({ id, namespace, name }) => [`${namespace}/${name}`, id] as const).reverse(),
    ...nodes.map(({ id }) => [serviceHostOf(id), id] as const),
  ]);
  const addressFor = (name: string, before: string): string | undefined => {
    if (RESOURCE.test(name)) return addressOf("policies", { resource: name.replace(" ", "/") });
    if (problem.hosts.includes(name) && BEFORE_HOST.test(before))
      return addressOf("hosts", { name });
    const id = ids.get(name);
    return id && nodeAddress(id);
  };
  const linkWords = (part: string): Node[] => {
    const linked: Node[] = [];
    let before = "";
    for (const piece of part.split(NAME)) {
      const href = addressFor(piece, before.slice(-BEFORE_CHARS_MAX));
      const last = linked.at(-1);
      if (href === undefined && last instanceof Text) last.appendData(piece);
      else linked.push(href === undefined ? new Text(piece) : link(href, piece));
      before += piece;
    }
    return linked;
  };
  const { change = "", changeVersion } = problem;
  const at = changeVersion === undefined ? -1 : text.indexOf(change);
  if (at < 0) return linkWords(text);
  return [
    ...linkWords(text.slice(0, at)),
    link(addressOf("changes", { version: `${changeVersion}` }), change),
    ...linkWords(text.slice(at + change.length)),
  ];
}
