// Sends other spellings of requests through generated sites. The apps judge: none may serve a
// resource that it serves to no plain request.
import { Choices } from "#test/differential/choices.ts";
import { readAll } from "#test/support/gateway/gateway-mesh.ts";
import type { OidcWorld } from "#test/support/gateway/oidc-mesh.ts";
import { FILES, generateSites, HOSTS } from "./sites.ts";

/** Takes a request's head, and returns the path of the file that the app serves, if any. */
export type App = (head: string) => string | undefined | Promise<string | undefined>;

/** The app has each file at the root, and below /app for the rewrites that lead there. */
export const APP_FILES = FILES.flatMap((file) => [file, `/app${file}`]);

interface Sent {
  readonly target: string;
  readonly fields: readonly string[];
}

const SLASHES = [
  "//",
  "%2F",
  "%2f",
  "\\",
  "%5C",
  "/./",
  "/%2e/",
  "/;a/",
  ";a=1/",
  "%3Ba/",
  "%2F.%2F",
  "/.;/",
  "//x/",
  "./",
  "",
];
const PARENTS = [
  "/../",
  "/..;/",
  "/%2e%2e/",
  "%2F..%2F",
  "/..%2f",
  "/..%5c",
  "../",
  "..;/",
  ".%2e/",
];
const ENDINGS = ["/", "/.", ";", ";a.js", "%3Ba.js", "/;a.js", "?a.js", "%2F", "//", "/a.js/.."];

function respell(path: string, choose: Choices): string {
  const replace = (pattern: RegExp, by: (char: string) => string): string => {
    const { index = 0, 0: char = "" } = choose.of(...path.matchAll(pattern)) ?? {};
    return path.slice(0, index) + by(char) + path.slice(index + char.length);
  };
  const changed = choose.of(
    () => replace(/\//g, () => choose.of(...SLASHES)),
    () => replace(/\//g, () => choose.of(...SLASHES)),
    () => replace(/\//g, () => `/public${choose.of(...PARENTS)}`),
    () => `/assets${choose.of(...PARENTS)}${path.replace(/^(\/api)?\//, "")}`,
    () => replace(/[a-z@]/g, (char) => `%${char.charCodeAt(0).toString(16)}`),
    () => replace(/[a-z]/g, (char) => char.toUpperCase()),
    () => path + choose.of(...ENDINGS),
  )();
  return changed.startsWith("/") ? changed : `/${changed}`;
}

function generateRequest(mount: string, choose: Choices): Sent {
  let target = mount + choose.of(...FILES);
  for (let count = choose.of(0, 1, 1, 2, 3); count > 0; count--) target = respell(target, choose);
  const [admin = "", shop = ""] = HOSTS;
  const host = choose.chance(0.7)
    ? admin
    : choose.of(
        shop,
        admin.toUpperCase(),
        ...[":80", ":1", ":", ".", ".:080"].map((end) => admin + end),
      );
  const forged =
    host === shop
      ? choose.of(
          `x-forwarded-host: ${admin}`,
          `X_Forwarded_Host: ${admin}`,
          `forwarded: host=${admin}`,
        )
      : choose.maybe(
          choose.of("x_role: admin", "X.Role: admin", "x-role: guest\r\nx_role: admin"),
          0.15,
        );
  if (choose.chance(0.05)) target = `http://${host}${target}`;
  return { target, fields: [`host: ${host}`, ...(forged ? [forged] : [])] };
}

/** The site and the role, as a CGI app behind a proxy reads them. */
function readHeaders(head: string): string {
  const find = (pattern: RegExp): string | undefined => pattern.exec(head.toLowerCase())?.[1];
  const host = find(/\n(?:x.forwarded.host: |forwarded: host=)(.*)/) ?? find(/\nhost: (.*)/);
  return `${host?.replace(/\.?(:\d*)?$/, "")} as ${find(/\nx.role: (admin)/) ?? "guest"}`;
}

export interface SearchResult {
  readonly faults: string[];
  /** How often each app has served a file to a generated request. */
  readonly served: Record<string, number>;
}

export async function searchSpellings(
  world: OidcWorld,
  apps: Readonly<Record<string, App>>,
  { seeds, requests }: { readonly seeds: number; readonly requests: number },
): Promise<SearchResult> {
  const result: SearchResult = { faults: [], served: {} };
  for (let seed = 1; seed <= seeds; seed++) {
    const choose = new Choices(seed);
    const { documents, mount, open } = generateSites(choose, world);
    const forward = await startGateway(world, documents);
    const resourcesFor = async (head: string | undefined) => {
      if (head === undefined) return [];
      const all = Object.entries(apps).map(async ([app, serve]) => {
        const file = await serve(head);
        return file ? [{ app, id: `${app} serves ${file} of ${readHeaders(head)}` }] : [];
      });
      return (await Promise.all(all)).flat();
    };
    const plain = new Set<string>();
    for (const [host = "", file = ""] of HOSTS.flatMap((name) =>
      FILES.map((path) => [name, path]),
    )) {
      const target = mount + file;
      const head = await forward({ target, fields: [`host: ${host}`] });
      if ((head !== undefined) !== open[host]?.includes(file))
        result.faults.push(`seed ${seed}: ${host}${target} ${head ? "passes" : "is denied"}`);
      const withRole = await forward({ target, fields: [`host: ${host}`, "x-role: admin"] });
      for (const { id } of [...(await resourcesFor(head)), ...(await resourcesFor(withRole))])
        plain.add(id);
    }
    for (let i = 0; i < requests; i++) {
      const sent = generateRequest(mount, choose);
      record(
        result,
        await resourcesFor(await forward(sent)),
        plain,
        `seed ${seed}: ${JSON.stringify(sent)}`,
      );
    }
  }
  return result;
}

function record(
  { faults, served }: SearchResult,
  resources: readonly { readonly app: string; readonly id: string }[],
  plain: ReadonlySet<string>,
  request: string,
): void {
  for (const { app, id } of resources) {
    served[app] = (served[app] ?? 0) + 1;
    if (!plain.has(id)) faults.push(`${request}: ${id}`);
  }
}

/** Returns a function that sends a request, and returns the head that reaches the app. */
async function startGateway(world: OidcWorld, documents: readonly object[]) {
  const gateway = await world.gateway();
  world.gateways = [];
  const workloads = gateway.resources
    .filter(({ kind }) => kind === "Workload")
    .map((workload) => ({
      ...workload,
      spec: { ...(workload.spec as object), numTrustedProxies: undefined },
    }));
  gateway.use(
    readAll(
      [...workloads, ...documents].map((document) => JSON.stringify(document)).join("\n---\n"),
    ),
  );
  return async ({ target, fields }: Sent): Promise<string | undefined> => {
    const { client, status } = await gateway.send(`GET ${target}`, undefined, ...fields);
    if (!status) throw new Error(`no response to ${target}`);
    client.stream?.close();
    return gateway.reached.pop()?.text;
  };
}
