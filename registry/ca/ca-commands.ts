// Implements `meshctl ca` on a server's state directory. A running server reloads the files: see
// Issuer.renew(). Each method validates before it writes, and throws an error for the operator.
import { X509Certificate } from "node:crypto";
import { existsSync, mkdirSync, realpathSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { createParent, flushSync } from "#agent/io/atomic-file.ts";
import { createCaCsr, createIntermediate, createRoot } from "#agent/pki/x509.ts";
import { CaChain, subjectOf } from "./ca-chain.ts";
import { caWarningsOf, expiriesOf, isBuiltIn } from "./ca-expiry.ts";
import { CaFiles, type Root } from "./ca-files.ts";
import { type CheckedCa, readCacerts, readKeyOf, type ServerState } from "./cacerts.ts";
import { type ChainUse, checkChain } from "./check-chain.ts";
import { INTERMEDIATE_LIFETIME_MS, ROOT_LIFETIME_MS, validityOf } from "./issuer.ts";

export interface CaCommandsConfig extends ChainUse {
  readonly stateDir: string;
  /** Undefined: that of the state directory, or else the default. */
  readonly trustDomain: string | undefined;
  readonly defaultTrustDomain: string;
  requestFromVault(trustDomain: string): Promise<CheckedCa>;
  /** Leaves an audit record for the server. */
  audit(action: string): void;
  /** Takes the ids of the directory's owner. Returns the function that restores the previous ones. */
  switchToOwnerOf(directory: string): () => void;
  /** Runs `change` while no server is starting in the directory. */
  withLock<T>(directory: string, change: () => T | Promise<T>): Promise<T>;
}

export class CaCommands {
  readonly #config: CaCommandsConfig;
  readonly #trustDomain: string;

  constructor(config: CaCommandsConfig) {
    this.#config = config;
    const known = this.#withFiles((files) =>
      files.readTrustDomain(files.isInUse ? config.trustDomain : undefined),
    );
    this.#trustDomain = config.trustDomain ?? known ?? config.defaultTrustDomain;
  }

  /** Reuses the key until its certificate is imported, so an earlier request stays usable. */
  async csr(): Promise<string> {
    const pending = this.#withFiles((files) => files.readCsrKey());
    const { csrPem, keyPem } = await createCaCsr(this.#trustDomain, pending);
    await this.#change((files) => {
      if (files.isInUse) files.readTrustDomain(this.#trustDomain);
      files.writeTrustDomain(this.#trustDomain);
      if (pending === undefined) this.#config.audit("ca csr: create a key for an intermediate");
      files.writeCsrKey(keyPem);
    });
    return csrPem;
  }

  async import(directory: string) {
    const { root, caSha256, csrKey, current, trustDomain } = this.#withFiles((files) => ({
      trustDomain: files.readTrustDomain(undefined),
      root: files.readRoot(),
      caSha256: files.readCaSha256(),
      csrKey: files.readCsrKey(),
      current: files.readIntermediateIfIntact(),
    }));
    const keys = [csrKey, current?.keyPem].filter((key) => key !== undefined);
    const endorsementKeyPem = this.#withFiles((files) => files.readEndorsementKey());
    const given = await this.#readChain(directory, { caSha256, endorsementKeyPem, keys });
    const { rootPem, intermediate } = given.chain;
    const before = [current?.certificatePem, ...(current?.issuers ?? [])];
    const isChanged =
      root === undefined ||
      trustDomain !== this.#trustDomain ||
      before.join() !== given.chain.certificates.join();
    await this.#change((files) => {
      if (files.readCaSha256() !== caSha256)
        throw new Error("the server's root changed during the import: run the command again");
      files.writeTrustDomain(this.#trustDomain);
      if (isChanged) this.#auditInstall("import", given.chain);
      if (root === undefined) files.writeRoot({ certificatePem: rootPem });
      return files.writeIntermediate(intermediate);
    });
    if (csrKey === intermediate.keyPem) this.#withFiles((files) => files.removeCsrKey());
    return { ...this.#summaryOf(given.chain, root, given.warnings), isChanged };
  }

  /** The record precedes the change, so that no change lacks one. */
  #auditInstall(command: string, { intermediate, notAfterMs }: CaChain): void {
    const { serialNumber } = new X509Certificate(intermediate.certificatePem);
    const until = new Date(notAfterMs).toISOString();
    this.#config.audit(
      `ca ${command}: install the intermediate ${serialNumber.toLowerCase()}, valid until ${until}`,
    );
  }

  /** Removes the root key from the server, but only after `file` durably holds it. */
  async moveRootKey(file: string): Promise<void> {
    const { certificatePem, keyPem } = this.#builtInRoot();
    if (keyPem === undefined) throw new Error("this server has no root key: it is already offline");
    this.#exportRootKey(certificatePem, keyPem, file);
    await this.#change((files) => {
      this.#config.audit("ca move-root-key: remove the root key from this server");
      files.writeRoot({ certificatePem });
    });
  }

  /** Reads and validates the operator's CA for a rotation. Changes nothing. */
  async readNewCa(directory: string) {
    const keys = this.#withFiles((files) => [files.readCsrKey() ?? []].flat());
    const given = await this.#readChain(directory, { caSha256: undefined, keys });
    const { rootPem, intermediate } = given.chain;
    const { warnings } = this.#summaryOf(given.chain, undefined, given.warnings);
    return { ca: { root: { certificatePem: rootPem }, intermediate }, warnings };
  }

  async #readChain(directory: string, state: Omit<ServerState, "nowMs">) {
    const given = readCacerts(directory, { ...state, nowMs: this.#config.nowMs });
    if (!given.ok) throw new Error(given.error);
    const { rootPem, intermediate } = given.value;
    const chain = new CaChain(this.#trustDomain, rootPem, intermediate);
    const checked = await checkChain(chain, this.#config);
    if (!checked.ok) throw new Error(`${directory}/ca-cert.pem: ${checked.error}`);
    return { chain, warnings: [...given.value.warnings, ...checked.value] };
  }

  /** Lets Vault sign an intermediate for a rotation. Changes nothing on this server. */
  requestNewCa(): Promise<CheckedCa> {
    return this.#config.requestFromVault(this.#trustDomain);
  }

  /**
   * Creates a built-in CA for a rotation. With `rootKeyFile`, only that file gets the root key. A
   * server without a root key never gets one by default.
   */
  async createNewCa(rootKeyFile: string | undefined, isRootKeyOnline: boolean) {
    const hasKey = this.#withFiles((files) => files.readRoot()?.keyPem !== undefined);
    if (!hasKey && rootKeyFile === undefined && !isRootKeyOnline)
      throw new Error(
        "this server has no root key: choose the new root with --cacerts DIR, --vault, --root-key-out FILE or --built-in",
      );
    const request = { trustDomain: this.#trustDomain, nowMs: this.#config.nowMs };
    const root = await createRoot({ ...request, lifetimeMs: ROOT_LIFETIME_MS }, ROOT_LIFETIME_MS);
    const intermediate = await createIntermediate(root, {
      ...request,
      lifetimeMs: INTERMEDIATE_LIFETIME_MS,
    });
    const { certificatePem, keyPem } = root;
    if (rootKeyFile !== undefined) this.#exportRootKey(certificatePem, keyPem, rootKeyFile);
    return {
      ca: { root: rootKeyFile === undefined ? root : { certificatePem }, intermediate },
      warnings: [],
    };
  }

  #exportRootKey(certificatePem: string, keyPem: string, file: string): void {
    const target = realpathSync(existsSync(file) ? file : dirname(file));
    const own = [".", "ca"].map((name) => realpathSync(join(this.#config.stateDir, name)));
    if (own.some((directory) => `${target}/`.startsWith(`${directory}/`)))
      throw new Error(`${file} is in the state directory: choose a file on other storage`);
    if (!existsSync(file)) writeFileSync(file, keyPem, { flag: "wx", mode: 0o600 });
    if (!readKeyOf(certificatePem, file).ok)
      throw new Error(`${file} exists with other content: choose a new file`);
    for (const path of [file, dirname(file)]) flushSync(path);
  }

  /** Signs a new intermediate. The root key stays in this process's memory. */
  async renew(rootKeyFile: string) {
    const [root, trustDomain, { nowMs }] = [this.#builtInRoot(), this.#trustDomain, this.#config];
    const key = readKeyOf(root.certificatePem, rootKeyFile);
    if (!key.ok) throw new Error(key.error);
    // It is valid whenever the current one is, so that a wrong clock on this machine does no harm.
    const current = this.#withFiles((files) => files.readIntermediateIfIntact());
    const valid = current && validityOf(current.certificatePem);
    const fromMs = Math.min(nowMs, (valid?.notBeforeMs ?? nowMs) + BACKDATE_MS);
    const untilMs = Math.max(nowMs + INTERMEDIATE_LIFETIME_MS, valid?.notAfterMs ?? 0);
    const request = { trustDomain, nowMs: fromMs, lifetimeMs: untilMs - fromMs };
    const intermediate = await createIntermediate({ ...root, keyPem: key.value }, request);
    const chain = new CaChain(trustDomain, root.certificatePem, intermediate);
    const refusal = await chain.refusalAt(nowMs);
    if (refusal !== undefined)
      throw new Error(`the root is not valid (${refusal}): check this machine's clock`);
    await this.#change((files) => {
      this.#auditInstall("renew", chain);
      return files.writeIntermediate(intermediate);
    });
    return { ...this.#summaryOf(chain, root, []), isChanged: true };
  }

  #summaryOf(chain: CaChain, root: Root | undefined, warnings: readonly string[]) {
    const expiries = expiriesOf(chain, root?.keyPem !== undefined);
    const { caWarnings = [] } = caWarningsOf(expiries, this.#config.nowMs);
    return {
      subject: subjectOf(chain.intermediate.certificatePem),
      trustDomain: chain.trustDomain,
      notAfterMs: chain.notAfterMs,
      warnings: [...warnings, ...caWarnings.map(({ message, hint }) => `${message}. ${hint}`)],
    };
  }

  #builtInRoot(): Root {
    const root = this.#withFiles((files) => files.readRoot());
    if (root === undefined)
      throw new Error(
        `${this.#config.stateDir} has no CA: run this on a config server, or set --state-dir`,
      );
    if (!isBuiltIn(root.certificatePem))
      throw new Error(
        "this mesh has an imported root: use `meshctl ca csr` and `meshctl ca import`",
      );
    return root;
  }

  #change<T>(write: (files: CaFiles) => T | Promise<T>): Promise<T> {
    const { stateDir, withLock } = this.#config;
    createParent(stateDir);
    this.#withFiles(() => mkdirSync(stateDir, { recursive: true, mode: 0o700 }));
    return withLock(stateDir, () => this.#withFiles(write));
  }

  /** `use` must access the files synchronously. */
  #withFiles<T>(use: (files: CaFiles) => T): T {
    const restoreIds = this.#config.switchToOwnerOf(this.#config.stateDir);
    try {
      return use(new CaFiles(this.#config.stateDir));
    } finally {
      restoreIds();
    }
  }
}
