// The collection's files. These tests need no Ansible, so the fast tier runs them.
import { expect, test } from "bun:test";
import { lstatSync, readdirSync, readFileSync } from "node:fs";
import { parse } from "yaml";
import { AGENT_FILES, SERVER_FILES } from "../../cli/service/unit-files.ts";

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
