// Reads the product's source with the TypeScript compiler, so that a format needs no export and no
// other support in the product to be recorded.
import { globSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { ts } from "typescript-json-schema";

export const API_TYPES = "test/formats/catalog/api-types.ts";
const NOT_PRODUCT = /\.test\.ts$|\/tests\/|^cli\/demo\/|^registry\/dashboard\/page\//;
const PRODUCT = globSync("{agent,cli,registry}/**/*.ts").filter((path) => !NOT_PRODUCT.test(path));

export function once<T>(compute: () => T): () => T {
  let value: T | undefined;
  return () => {
    value ??= compute();
    return value;
  };
}

const program = once(() => {
  const { compilerOptions } = JSON.parse(readFileSync("tsconfig.json", "utf8"));
  const { options } = ts.convertCompilerOptionsFromJson(compilerOptions, resolve("."));
  const host = {
    ...ts.createCompilerHost(options),
    jsDocParsingMode: ts.JSDocParsingMode.ParseNone,
  };
  return ts.createProgram([...PRODUCT.sort(), API_TYPES], options, host);
});
export const checker = once(() => program().getTypeChecker());

export const missing = (what: string): Error =>
  new Error(`${what} does not exist: if it has moved, correct test/formats/catalog/`);

/** A source is a file, or a folder with a slash at its end. */
export function filesOf(sources: readonly string[]): string[] {
  return sources.flatMap((source) => {
    const files = [...PRODUCT, API_TYPES].filter((path) => path.startsWith(source));
    if (files.length === 0) throw missing(source);
    return files;
  });
}

/** `hint` skips the files whose text does not match. */
export function findNodes<T extends ts.Node>(
  sources: readonly string[],
  isWanted: (node: ts.Node) => node is T,
  hint = /^/,
): T[] {
  checker(); // links each node to its parent
  const found: T[] = [];
  const visit = (node: ts.Node): void => {
    if (isWanted(node)) found.push(node);
    ts.forEachChild(node, visit);
  };
  for (const path of filesOf(sources)) {
    const file = program().getSourceFile(path);
    if (file !== undefined && hint.test(file.text)) visit(file);
  }
  return found;
}

/** The last name before a call's arguments, such as `stringify` for `JSON.stringify(value)`. */
export const calleeOf = ({ expression }: ts.CallExpression | ts.NewExpression): string =>
  ts.isPropertyAccessExpression(expression) ? expression.name.text : expression.getText();

export function declaredType(file: string, name: string): ts.Type {
  const isType = (node: ts.Node) =>
    ts.isInterfaceDeclaration(node) || ts.isTypeAliasDeclaration(node);
  const declaration = findNodes([file], isType).find((node) => node.name.text === name);
  if (declaration === undefined) throw missing(`the type ${name} in ${file}`);
  return checker().getTypeAtLocation(declaration.name);
}

export function propertyType(type: ts.Type | undefined, name: string): ts.Type | undefined {
  const symbol = type?.getProperty(name);
  return symbol && checker().getTypeOfSymbol(symbol);
}

/** Evaluates a copy of the module, and returns its top-level constants whose whole name matches. */
export function constantsOf(file: string, names: string): Record<string, unknown> {
  filesOf([file]);
  const text = readFileSync(file, "utf8");
  const declared = [...text.matchAll(/^(?:export )?const (\w+|\[[\w, ]+\])/gm)].flatMap(
    ([, list = ""]) => list.match(/\w+/g) ?? [],
  );
  const wanted = names.split(" ").flatMap((pattern) => {
    const matches = declared.filter((name) => new RegExp(`^${pattern}$`).test(name));
    if (matches.length === 0) throw missing(`the constant ${pattern} in ${file}`);
    return matches;
  });
  const compilerOptions = { module: ts.ModuleKind.CommonJS, target: ts.ScriptTarget.ESNext };
  const { outputText } = ts.transpileModule(`${text}\nexport const wanted = { ${wanted} };`, {
    compilerOptions,
  });
  const exports = { wanted: {} };
  new Function("require", "exports", outputText)(createRequire(resolve(file)), exports);
  return exports.wanted;
}
