// Parses resource kinds and targets on the command line: `vs`, `virtualservice` or
// `VirtualServices`, optionally with a name.
import { KIND_NAMES, KINDS, type Kind } from "#agent/api/kinds.ts";
import { suggest } from "#agent/api/schema/suggest.ts";
import { usage } from "#cli/base/failure.ts";

/** All accepted spellings, including `PLURAL.GROUP` as in kubectl. */
const spellingsOf = (kind: Kind): string[] => {
  const { documentKind: called = kind, group, plural, shortNames } = KINDS[kind];
  const ofGroup = `${called === kind ? plural : `${called.toLowerCase()}s`}.${group}`;
  return [kind.toLowerCase(), plural, ...(group === "" ? [] : [ofGroup]), ...shortNames];
};

const SERVICE_WORDS = ["services", "service", "svc"];
export const ENDPOINT_WORDS = ["endpoints", "endpoint", "ep"];

/** Services are not stored resources, but `get` and `describe` accept them as kubectl does. */
export const isServiceWord = (word: string): boolean => SERVICE_WORDS.includes(word.toLowerCase());

/** kubectl's names for objects that are not resources here, with the command to use instead. */
const ELSEWHERE: readonly (readonly [words: readonly string[], hint: string])[] = [
  [SERVICE_WORDS, "change the Workload or ServiceEntry that declares the service"],
  [["nodes", "node", "no", "hosts", "host"], "`meshctl host list` lists the hosts"],
  [
    ["pods", "pod", "po", "deployments", "deployment", "deploy"],
    "`meshctl get workloads` lists the programs in the mesh",
  ],
  [ENDPOINT_WORDS, "`meshctl get endpoints` lists the endpoints"],
  [
    ["serviceaccounts", "serviceaccount", "sa"],
    "`meshctl host grant list` lists the service accounts",
  ],
  [["secrets", "secret"], "`meshctl resource secret list` lists the secrets"],
  [["events", "event", "ev"], "`meshctl auth audit` lists the changes"],
  [["ingresses", "ingress", "ing"], "`meshctl get gateways` lists the gateways"],
];

export function parseKind(word: string): Kind {
  const wanted = word.toLowerCase();
  const kind = KIND_NAMES.find((name) => spellingsOf(name).includes(wanted));
  if (kind !== undefined) return kind;
  const instead = ELSEWHERE.find(([words]) => words.includes(wanted))?.[1];
  if (instead !== undefined)
    throw usage(`${JSON.stringify(word)} is not a kind of resource`, instead);
  const near = suggest(wanted, [
    ...KIND_NAMES.flatMap(spellingsOf),
    ...SERVICE_WORDS,
    ...ENDPOINT_WORDS,
  ]);
  throw usage(
    `${JSON.stringify(word)} is not a kind of resource${near === undefined ? "" : `; did you mean ${near}?`}`,
    `the kinds are ${KIND_NAMES.map((name) => KINDS[name].plural).join(", ")}`,
  );
}

/** The kinds that `get`, `describe` and `delete` accept, for completion. */
export const KIND_WORDS: readonly string[] = [
  "all",
  "services",
  "endpoints",
  ...KIND_NAMES.map((name) => KINDS[name].plural),
];

/** Each kind with its short names, for the help. */
export const KINDS_TEXT: string = KIND_NAMES.map((kind) => {
  const { shortNames } = KINDS[kind];
  return shortNames.length === 0 ? kind : `${kind} (${shortNames.join(", ")})`;
}).join(", ");

/** Accepts `vs reviews`, `vs/reviews` or `vs`, like kubectl. */
export function splitTarget(
  first: string,
  second: string | undefined,
): [kind: string, name: string | undefined] {
  const slash = first.indexOf("/");
  if (slash < 0) return [first, second];
  if (second !== undefined) throw usage(`give KIND NAME or KIND/NAME, not both`);
  return [first.slice(0, slash), first.slice(slash + 1)];
}
