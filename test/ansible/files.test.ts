// The collection's files. These tests need no Ansible, so the fast tier runs them.
import { expect, test } from "bun:test";
import { lstatSync, readdirSync, readFileSync } from "node:fs";
import { parse } from "yaml";
import { AGENT_FILES, SERVER_FILES } from "#cli/service/unit-files.ts";

const read = (path: string): string => readFileSync(path, "utf8");

for (const [role, files] of [
  ["mesh_agent", AGENT_FILES],
  ["mesh_server", SERVER_FILES],
] as const)
  test(`the role ${role} has exact copies of its files in systemd/`, () => {
    const directory = `ansible/roles/${role}/files`;
    expect(readdirSync(directory).sort()).toEqual(files.map(({ source }) => source).sort());
    const outdated = files.filter(({ source, text }) => read(`${directory}/${source}`) !== text);
    expect(outdated.map(({ source }) => `cp systemd/${source} ${directory}/`)).toEqual([]);
  });

test("the collection has no symbolic link, and no path that leaves it", () => {
  const paths = readdirSync("ansible", { recursive: true }).map((name) => `ansible/${name}`);
  expect(paths.filter((path) => lstatSync(path).isSymbolicLink())).toEqual([]);
  const files = paths.filter((path) => lstatSync(path).isFile());
  expect(files).toContain("ansible/playbooks/site.yml");
  expect(files.filter((path) => read(path).includes("../"))).toEqual([]);
});

test("the collection has the version and the licence of the product", () => {
  expect(parse(read("ansible/galaxy.yml")).version).toBe(JSON.parse(read("package.json")).version);
  expect(read("ansible/LICENSE")).toBe(read("LICENSE"));
});

type Task = { readonly [keyword: string]: unknown };
const flatten = (tasks: unknown = []): Task[] =>
  (tasks as Task[]).flatMap((task) =>
    "block" in task ? ["block", "rescue", "always"].flatMap((key) => flatten(task[key])) : [task],
  );
const TASKS = [...new Bun.Glob("ansible/roles/*/{tasks,handlers}/*.yml").scanSync()].flatMap(
  (path) => flatten(parse(read(path))),
);

test("only the tasks for a .deb or an .rpm name a package manager", () => {
  const named = TASKS.filter((task) => /\b(apt|dpkg|dnf|yum)(\b|_)/.test(JSON.stringify(task)));
  expect(named.map((task) => task["name"])).toEqual(["Install the .deb", "Install the .rpm"]);
});

test("a task that runs meshctl by name sets the PATH, because Red Hat's sudo omits /usr/local/bin", () => {
  const byName = TASKS.filter((task) =>
    /[ '"]meshctl\b/.test(
      JSON.stringify([task["ansible.builtin.command"], task["ansible.builtin.shell"]]),
    ),
  );
  expect(byName.length).toBeGreaterThan(0);
  expect(byName.filter((task) => !("PATH" in Object(task["environment"])))).toEqual([]);
});
