// Finds each metric's type and labels in the source, because a running agent shows only the series
// that its traffic has touched. It follows constants, spreads, fields and parameters. A label whose
// name is computed, as for a Telemetry's tags, is left out.
import { ts } from "typescript-json-schema";
import type { Format } from "../readers/format.ts";
import { calleeOf, checker, constantsOf, findNodes, once } from "../readers/source-program.ts";
import { below, entry, type Fact } from "../record/facts.ts";

const METRIC_NAME = /^(?:ironmesh|istio|pilot|citadel|process)_\w+$/;
const TYPES = ["counter", "gauge", "histogram"];

type Call = ts.CallExpression | ts.NewExpression;
/** The arguments of the calls through which the search has come. */
type Bindings = ReadonlyMap<ts.Node, ts.Expression | undefined>;

export const METRICS: Format = {
  sources: ["agent/observe/metrics/", "registry/metrics/"],
  facts() {
    const { HELP } = constantsOf("agent/observe/metrics/metric-help.ts", "HELP");
    const facts = [...TYPES, "familyOf"]
      .flatMap((name) => calls().get(name) ?? [])
      .flatMap(callFacts);
    const found = new Set(facts.map(([path]) => path));
    const others = Object.keys(HELP as object).filter((name) => !found.has(entry(name)));
    return [...facts, ...others.map((name): Fact => [entry(name), "exists"])];
  },
};

const calls = once(() => {
  const isCall = (node: ts.Node) => ts.isCallExpression(node) || ts.isNewExpression(node);
  return Map.groupBy(findNodes<Call>(["agent/", "registry/"], isCall), calleeOf);
});

function callFacts(call: Call): Fact[] {
  const [name, second, , samples] = call.arguments ?? [];
  const isFamily = calleeOf(call) === "familyOf";
  if (name === undefined || (!isFamily && ts.isIdentifier(call.expression))) return [];
  return origins(name, new Map()).flatMap(([node, bindings]) => {
    if (!ts.isStringLiteral(node) || !METRIC_NAME.test(node.text)) return [];
    const type = isFamily ? (second?.getText().replaceAll('"', "") ?? "") : calleeOf(call);
    const labels = isFamily ? sampleLabels(samples) : labelsOf(second, bindings);
    const own = labels.map((label): Fact => [entry(label), "label"]);
    return below(entry(node.text), [["", type], ...own]);
  });
}

/** The samples of familyOf() are pairs whose first item has the labels. */
function sampleLabels(samples: ts.Expression | undefined): string[] {
  const labels: string[] = [];
  const visit = (node: ts.Node): void => {
    if (ts.isArrayLiteralExpression(node) && node.elements.length === 2)
      labels.push(...labelsOf(node.elements[0], new Map()));
    ts.forEachChild(node, visit);
  };
  if (samples !== undefined) for (const [node] of origins(samples, new Map())) visit(node);
  return labels;
}

function labelsOf(
  labels: ts.Node | undefined,
  bindings: Bindings,
  seen = new Set<ts.Node>(),
): string[] {
  if (labels === undefined || seen.has(labels)) return [];
  seen.add(labels);
  return origins(labels, bindings).flatMap(([node, inner]) =>
    ts.isObjectLiteralExpression(node)
      ? node.properties.flatMap((one) => {
          if (ts.isSpreadAssignment(one)) return labelsOf(one.expression, inner, seen);
          return ts.isIdentifier(one.name) ? [one.name.text] : [];
        })
      : [],
  );
}

type Origin = readonly [ts.Node, Bindings];

/** The expressions from which the value of `node` can come. */
function origins(node: ts.Node, bindings: Bindings, path: readonly ts.Node[] = []): Origin[] {
  if (path.includes(node)) return [];
  const steps = stepsFrom(node, bindings);
  if (steps.length === 0) return [[node, bindings]];
  return steps.flatMap(([next, inner]) => origins(next, inner, [...path, node]));
}

function stepsFrom(node: ts.Node, bindings: Bindings): Origin[] {
  const same = (...nodes: readonly (ts.Node | undefined)[]): Origin[] =>
    nodes.flatMap((one) => (one === undefined ? [] : [[one, bindings] as const]));
  if (ts.isParenthesizedExpression(node) || ts.isAsExpression(node)) return same(node.expression);
  if (ts.isConditionalExpression(node)) return same(node.whenTrue, node.whenFalse);
  if (ts.isBinaryExpression(node)) return same(node.left, node.right);
  if (ts.isCallExpression(node)) return same(...resultsOf(node));
  const declaration = declarationOf(node);
  if (declaration === undefined) return [];
  if (bindings.has(declaration)) return same(bindings.get(declaration));
  if (ts.isParameter(declaration)) return argumentsFor(declaration, bindings);
  if (ts.isPropertyDeclaration(declaration)) return same(...assignedTo(declaration));
  return ts.hasOnlyExpressionInitializer(declaration) ? same(declaration.initializer) : [];
}

function declarationOf(node: ts.Node): ts.Declaration | undefined {
  if (!ts.isIdentifier(node) && !ts.isPropertyAccessExpression(node)) return undefined;
  const symbol = checker().getSymbolAtLocation(node);
  const isImport = symbol !== undefined && symbol.flags & ts.SymbolFlags.Alias;
  return (isImport ? checker().getAliasedSymbol(symbol) : symbol)?.valueDeclaration;
}

function descendants(root: ts.Node): ts.Node[] {
  const nodes: ts.Node[] = [];
  const visit = (node: ts.Node): void => {
    nodes.push(node);
    ts.forEachChild(node, visit);
  };
  visit(root);
  return nodes;
}

function resultsOf(call: ts.CallExpression): (ts.Node | undefined)[] {
  const callee = checker().getResolvedSignature(call)?.declaration;
  const body = callee !== undefined && "body" in callee ? callee.body : undefined;
  if (body === undefined || !ts.isBlock(body)) return [body];
  return descendants(body)
    .filter(ts.isReturnStatement)
    .map(({ expression }) => expression);
}

const assignedTo = ({ parent, name, initializer }: ts.PropertyDeclaration) => [
  initializer,
  ...descendants(parent)
    .filter(ts.isBinaryExpression)
    .filter(({ left }) => left.getText() === `this.${name.getText()}`)
    .map(({ right }) => right),
];

function argumentsFor(parameter: ts.ParameterDeclaration, bindings: Bindings): Origin[] {
  const owner = parameter.parent;
  const name = ts.getNameOfDeclaration(ts.isConstructorDeclaration(owner) ? owner.parent : owner);
  return (calls().get(name?.getText() ?? "") ?? [])
    .filter((call) => checker().getResolvedSignature(call)?.declaration === owner)
    .flatMap((call) => {
      const bound = owner.parameters.map((one, at) => [one, call.arguments?.[at]] as const);
      const inner = new Map([...bindings, ...bound]);
      const argument = inner.get(parameter);
      return argument === undefined ? [] : [[argument, inner] as const];
    });
}
