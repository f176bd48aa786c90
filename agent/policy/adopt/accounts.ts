// Chooses the service account of each observed user or container. A name such as `www-data` is no
// identity: on two hosts it gets two accounts, unless the operator has joined them. Pure.
import type { SeparatedName } from "#agent/api/operator/proposal.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { labelOf, type Owner, ownerNameOf } from "./callers.ts";
import type { Grants } from "./shared-accounts.ts";

export interface AccountOptions {
  /** Names that are one identity on all hosts (`--share-accounts`). */
  readonly shared?: readonly string[];
  /** A host keeps an account that it holds, so a proposal stays the same while it is applied. */
  readonly grants?: readonly Grants[];
}

export class Accounts {
  /** The names that got a separate account on some hosts. */
  readonly separated: SeparatedName[] = [];
  /** `HOST NAME` -> the account, if it differs from the name. */
  readonly #renamed = new Map<string, string>();
  /** Account -> the hosts that hold it or would get it. */
  readonly #hosts = new Map<string, Set<string>>();

  constructor(
    owners: readonly { readonly host: string; readonly by: Owner }[],
    { shared = [], grants = [] }: AccountOptions,
  ) {
    const held = new Set<string>();
    for (const { host, serviceAccounts } of grants)
      for (const [namespace, account = ""] of serviceAccounts.map((one) => one.split("/"))) {
        if (namespace !== DEFAULT_NAMESPACE) continue;
        held.add(`${host} ${account}`);
        this.#hostsOf(account).add(host);
      }
    const byName = Map.groupBy(owners, ({ by }) => ownerNameOf(by));
    for (const { host, by } of owners) this.#hostsOf(ownerNameOf(by)).add(host);
    const used = new Set(byName.keys());
    for (const [name, same] of byName) {
      if (shared.includes(name) || this.#hostsOf(name).size === 1) continue;
      const hosts = [...new Set(same.map(({ host }) => host))].filter(
        (host) => !held.has(`${host} ${name}`),
      );
      for (const host of hosts) {
        const isFree = (account: string): boolean =>
          !used.has(account) && (held.has(`${host} ${account}`) || !this.#hosts.has(account));
        const account = freeName(`${name}-${host}`, isFree);
        used.add(account);
        this.#renamed.set(`${host} ${name}`, account);
      }
      if (hosts.length > 0) this.separated.push({ name, hosts });
    }
  }

  of(host: string, owner: Owner): string {
    const name = ownerNameOf(owner);
    return this.#renamed.get(`${host} ${name}`) ?? name;
  }

  #hostsOf(account: string): Set<string> {
    return this.#hosts.getOrInsert(account, new Set());
  }
}

/** Returns `text` as a label, with the lowest number appended that makes it free. */
export function freeName(text: string, isFree: (name: string) => boolean): string {
  const label = labelOf(text);
  let name = label;
  for (let n = 2; !isFree(name); n++) name = `${label}-${n}`;
  return name;
}

export const separatedText = ({ name, hosts }: SeparatedName): string =>
  `${name} gets a separate account on ${hosts.join(", ")}, because several hosts have that name. If they run one app, add --share-accounts ${name}`;
