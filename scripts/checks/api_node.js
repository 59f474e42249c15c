'use strict';
// api_node.js RELEASED CURRENT: prints what the package in the first directory has and the second
// lacks: exports, members, base classes, and the numbers of arguments that a method takes.

const { readFileSync } = require('node:fs');
const { resolve } = require('node:path');
const ts = require('typescript');

/** The code is read too, because its declarations are written by hand. */
const ENTRIES = ['index.d.ts', 'index.d.mts', 'index.js', 'index.mjs'];

/**
 * @param {ts.TypeChecker} checker
 * @param {string} name
 * @param {readonly ts.Signature[]} signatures
 */
function arities(checker, name, signatures) {
  return signatures.flatMap(({ declaration }) => {
    const parameters = [...declaration?.parameters ?? []].filter(ts.isParameter);
    const least = parameters.filter((parameter) => !checker.isOptionalParameter(parameter)).length;
    const counts = Array.from({ length: parameters.length - least + 1 }, (_, more) => least + more);
    return counts.map((count) => `${name} with ${count} arguments`);
  });
}

/**
 * @param {ts.Type} type
 * @returns {string[]}
 */
function ancestors(type) {
  return (type.getBaseTypes() ?? []).flatMap((base) => [base.symbol.name, ...ancestors(base)]);
}

/**
 * What a program can rely on in one export.
 * @param {ts.TypeChecker} checker
 * @param {ts.Symbol} exported
 */
function describe(checker, exported) {
  const { name } = exported;
  const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
  const value = checker.getTypeOfSymbol(symbol);
  const prototype = value.getProperty('prototype');
  const type = prototype ? checker.getTypeOfSymbol(prototype) : checker.getDeclaredTypeOfSymbol(symbol);
  const members = type.getProperties().filter((member) => !member.name.startsWith('#'));
  return [
    name,
    ...ancestors(type).map((base) => `${name} extends ${base}`),
    ...members.flatMap((member) => {
      // The compiler numbers the names of symbols.
      const path = `${name}.${member.name.replace(/@\d+$/, '')}`;
      return [path, ...arities(checker, path, checker.getTypeOfSymbol(member).getCallSignatures())];
    }),
  ];
}

/** @param {string} directory */
function api(directory) {
  const program = ts.createProgram(ENTRIES.map((entry) => resolve(directory, entry)), {
    allowJs: true,
    target: ts.ScriptTarget.ES2022,
    module: ts.ModuleKind.Preserve,
    lib: ['lib.es2022.d.ts'],
    types: [],
  });
  const checker = program.getTypeChecker();
  const items = ENTRIES.flatMap((entry) => {
    const file = program.getSourceFile(resolve(directory, entry));
    // `getSymbolAtLocation` does not know the modules of CommonJS.
    const module = /** @type {{ symbol?: ts.Symbol } | undefined} */ (file)?.symbol;
    if (!module) throw new Error(`${resolve(directory, entry)} is no module`);
    const assigned = module.exports?.get(ts.InternalSymbolName.ExportEquals);
    const exports = assigned
      ? checker.getTypeOfSymbol(assigned).getProperties()
      : checker.getExportsOfModule(module);
    return exports.flatMap((one) => describe(checker, one)).map((item) => `${entry}: ${item}`);
  });
  const manifest = JSON.parse(readFileSync(resolve(directory, 'package.json'), 'utf8'));
  return new Set([...items, ...Object.keys(manifest.exports).map((path) => `package.json: ${path}`)]);
}

const [promised, present] = process.argv.slice(2).map(api);
const gone = [...promised].filter((item) => !present.has(item));
for (const item of gone) console.log(`removed: ${item}`);
process.exitCode = gone.length > 0 ? 1 : 0;
