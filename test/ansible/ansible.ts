// Runs Ansible as a user does: the collection is built from a copy of ansible/, and installed from its archive.
import { cpSync, mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { ExecResult } from "#agent/io/program.ts";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";

/** `debian` is the distribution's package. `newest` is the release that test/peers/ansible installs. */
export const ANSIBLE_VERSIONS = ["debian", "newest"] as const;
export type AnsibleVersion = (typeof ANSIBLE_VERSIONS)[number];

const COMMAND_MAX_MS = 800_000;
const RECAP = /^(\S+)\s+: ok=\d+\s+changed=(\d+)\s+unreachable=(\d+)\s+failed=(\d+)/gm;

export interface Play extends ExecResult {
  /** The counts of PLAY RECAP by host. `failed` includes unreachable. */
  readonly hosts: ReadonlyMap<string, { readonly changed: number; readonly failed: number }>;
}

export class Ansible {
  /** The copy of ansible/ from which the collection was built. */
  readonly source: string;
  /** The installed collection. */
  readonly collection: string;
  readonly #env: Readonly<Record<string, string>>;
  readonly #prefix: readonly string[];

  private constructor(bin: string, home: string, namespace: string | undefined) {
    this.source = join(home, "source");
    this.collection = join(home, "collections/ansible_collections/ironmesh/mesh");
    this.#prefix = namespace === undefined ? [] : ["ip", "netns", "exec", namespace];
    this.#env = {
      PATH: `${bin}:${process.env["PATH"]}`,
      ANSIBLE_HOME: home,
      ANSIBLE_CONFIG: join(home, "ansible.cfg"),
      ANSIBLE_COLLECTIONS_PATH: join(home, "collections"),
      // SSH finds persistent connections by address, and the machines of other runs have the same addresses.
      ANSIBLE_SSH_CONTROL_PATH_DIR: join(home, "ssh"),
      ANSIBLE_NOCOLOR: "1",
      PYTHONPATH: join(home, "python"),
      PYTHONDONTWRITEBYTECODE: "",
      XDG_CACHE_HOME: join(home, "cache"),
      LC_ALL: "C.UTF-8",
    };
  }

  /** Installs the collection below `directory`. Commands run in the network namespace, if one is given. */
  static async install(
    version: AnsibleVersion,
    directory: string,
    namespace?: string,
  ): Promise<Ansible> {
    const bin =
      version === "debian"
        ? "/usr/bin"
        : (await runOrThrow(["bash", "test/peers/ansible"], { timeoutMs: COMMAND_MAX_MS })).trim();
    const home = join(directory, version);
    const ansible = new Ansible(bin, home, namespace);
    const output = join(home, "archive");
    mkdirSync(output, { recursive: true });
    // By default Ansible polls its workers every millisecond, which takes a third of a core.
    writeFileSync(join(home, "ansible.cfg"), "[defaults]\ninternal_poll_interval = 0.02\n");
    cpSync("test/ansible/python", join(home, "python"), { recursive: true });
    cpSync("ansible", ansible.source, { recursive: true, verbatimSymlinks: true });
    const options = { env: ansible.#env, timeoutMs: COMMAND_MAX_MS };
    const galaxy = ["ansible-galaxy", "collection"];
    await runOrThrow([...galaxy, "build", ansible.source, "--output-path", output], options);
    const archives = readdirSync(output).map((name) => join(output, name));
    await runOrThrow([...galaxy, "install", "--offline", ...archives], options);
    return ansible;
  }

  run(...command: readonly string[]): Promise<ExecResult> {
    return run([...this.#prefix, ...command], { env: this.#env, timeoutMs: COMMAND_MAX_MS });
  }

  /** Resolves even if the play fails. */
  async tryPlay(inventory: string, ...args: readonly string[]): Promise<Play> {
    const finished = await this.run("ansible-playbook", "-i", inventory, ...args);
    const counts = [...finished.stdout.matchAll(RECAP)].map(
      ([, host = "", changed, unreachable, failed]) =>
        [host, { changed: Number(changed), failed: Number(failed) + Number(unreachable) }] as const,
    );
    return { ...finished, hosts: new Map(counts) };
  }

  /** Rejects with the end of Ansible's output if the play fails. */
  async play(inventory: string, ...args: readonly string[]): Promise<Play> {
    const play = await this.tryPlay(inventory, ...args);
    if (play.code === 0) return play;
    throw new Error(`${args.join(" ")}: ${play.stdout.slice(-6_000)}${play.stderr.slice(-2_000)}`);
  }
}

/** The number of changed tasks on each host, in the order of the hosts' names. */
export const changesOf = ({ hosts }: Play): number[] =>
  [...hosts.values()].map(({ changed }) => changed);

/** Inventory variables for SSH as root to test machines. */
export const sshVariables = (keyFile: string) => ({
  ansible_user: "root",
  ansible_pipelining: true,
  ansible_ssh_private_key_file: keyFile,
  ansible_ssh_common_args:
    "-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR",
  ansible_python_interpreter: "/usr/bin/python3",
});
