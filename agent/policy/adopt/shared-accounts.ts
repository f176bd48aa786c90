// Warns when a proposal would grant a host an account that the mesh already uses. The host would
// gain the permissions and traffic of others. A host controls the user names in its observation,
// and therefore the accounts proposed for it. Pure.
import { readAuthorizationPolicy, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { formatList } from "#agent/base/format/list-format.ts";

const USERS_LISTED_MAX = 4;

export interface Grants {
  readonly host: string;
  /** `NAMESPACE/ACCOUNT` */
  readonly serviceAccounts: readonly string[];
}

export class SharedAccounts {
  /** `NAMESPACE/ACCOUNT` -> the hosts and resources that use it. */
  readonly #users = new Map<string, Set<string>>();
  /** The same for principals with `*` at their beginning or end. */
  readonly #patterns = new Map<string, Set<string>>();

  constructor(grants: readonly Grants[], resources: readonly ResourceDocument[]) {
    const note = (account: string, user: string): void => {
      const users = account.includes("*") ? this.#patterns : this.#users;
      users.set(account, (users.get(account) ?? new Set()).add(user));
    };
    for (const { host, serviceAccounts } of grants)
      for (const account of serviceAccounts) note(account, `host ${host}`);
    const partners = resources.flatMap(({ kind, metadata }) =>
      kind === "TrustDomain" ? metadata.name : [],
    );
    for (const document of resources)
      for (const account of accountsIn(document, partners)) note(account, titleOf(document));
  }

  /**
   * Returns a warning if the grant of `account` (`NAMESPACE/ACCOUNT`) is new for the host and
   * others use that account.
   */
  warning(host: string, account: string): string | undefined {
    const exact = this.#users.get(account) ?? new Set<string>();
    if (exact.has(`host ${host}`)) return undefined;
    const matched = [...this.#patterns].filter(([pattern]) => matches(pattern, account));
    const users = [...new Set([...exact, ...matched.flatMap(([, some]) => [...some])])];
    if (users.length === 0) return undefined;
    return `${host} would get the account ${account}, which is used by ${formatList(users, USERS_LISTED_MAX)}`;
  }
}

const matches = (pattern: string, account: string): boolean =>
  pattern.startsWith("*")
    ? `/ns/${account.replace("/", "/sa/")}`.endsWith(pattern.slice(1))
    : account.startsWith(pattern.slice(0, -1));

/** Negated fields count too: a DENY rule exempts the accounts in them. */
function accountsIn(document: ResourceDocument, partners: readonly string[]): readonly string[] {
  const { namespace } = document.metadata;
  const qualified = (name: string): string => (name.includes("/") ? name : `${namespace}/${name}`);
  if (document.kind !== "AuthorizationPolicy") {
    const found = JSON.stringify(document.spec ?? {}).matchAll(/"serviceAccount":"([^"]+)"/g);
    return [...found].map(([, name = ""]) => qualified(name));
  }
  return (readAuthorizationPolicy(document).rules ?? []).flatMap(({ from = [], when = [] }) => {
    const valuesOf = (wanted: string): readonly string[] =>
      when.flatMap(({ key, values = [], notValues = [] }) =>
        key === wanted ? [...values, ...notValues] : [],
      );
    const sources = from.flatMap(({ source }) => source ?? []);
    const isPartner = (name: string): boolean =>
      partners.includes(name.replace("spiffe://", "").split("/")[0] ?? "");
    const accounts = sources
      .filter(({ trustDomains }) => !trustDomains?.every(isPartner))
      .flatMap((one) => [one.serviceAccounts, one.notServiceAccounts]);
    const principals = sources.flatMap((one) => [one.principals, one.notPrincipals]);
    return [
      ...[...accounts, valuesOf("source.serviceAccount")].flatMap((names = []) =>
        names.map(qualified),
      ),
      ...[...principals, valuesOf("source.principal")].flatMap((names = []) =>
        names.filter((name) => !isPartner(name)).flatMap(ofPrincipal),
      ),
    ];
  });
}

/** Returns nothing for a principal that covers a whole namespace or trust domain. */
function ofPrincipal(principal: string): readonly string[] {
  if (principal.startsWith("*") && !principal.includes("/ns/"))
    return principal === "*" ? [] : [principal];
  const [, namespace, name] = /\/ns\/([^/]+)\/sa\/([^*].*)$/.exec(principal) ?? [];
  return name === undefined ? [] : [`${namespace}/${name}`];
}
