// Writes api.d.ts, the types of the REST API, from the proto files. `tsc` then checks each call of the page, and each field
// that it reads, against the API as it is.

import { readFileSync, readdirSync, writeFileSync } from 'node:fs';

const folder = new URL('../../proto/quorate/v1/', import.meta.url);
const source = readdirSync(folder).map((name) => readFileSync(new URL(name, folder), 'utf8')).join('\n').replace(/\/\/.*/g, '');

/** Returns name and body of each definition at the top of a file. @param {string} keyword */
const definitions = (keyword) =>
  [...source.matchAll(new RegExp(`^${keyword} (\\w+) \\{(?:\\}|([^]*?)^\\})`, 'gm'))].map(([, name, body]) => [name, body ?? '']);

const messages = new Map(definitions('message').map(([name, body]) => [name, body]));

/** JSON has 64-bit numbers and bytes as strings. @param {string} type */
const json = (type) => (/^(string|bytes|u?int64)$/.test(type) ? 'string' : /^(u?int32|float|double)$/.test(type) ? 'number' : type === 'bool' ? 'boolean' : type);

/** Answers have every field but unset messages, optional fields and alternatives. @param {string} body */
function fields(body) {
  const alternatives = body.match(/oneof \w+ \{[^}]*\}/g)?.join('') ?? '';
  return [...body.matchAll(/(repeated |optional )?(?:map<\w+, (\w+)>|(\w+)) (\w+) = \d+/g)].map(([whole, label, value, type, name]) => {
    const key = name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
    if (value) return `${key}: Record<string, ${json(value)}>;`;
    if (label === 'repeated ') return `${key}: ${json(type)}[];`;
    return `${key}${label || messages.has(type) || alternatives.includes(whole) ? '?' : ''}: ${json(type)};`;
  });
}

const routes = [...source.matchAll(/rpc \w+\((\w+)\) returns \((?:stream )?(\w+)\) \{[^{}]*\{(\w+): "([^"]+)"/g)];
const lines = [
  'declare namespace Api {',
  '/** A request may leave out any field. */',
  'type Asked<T> = T extends unknown[] ? T : T extends object ? { [K in keyof T]?: Asked<T[K]> } : T;',
  ...definitions('enum').map(([name, body]) => `type ${name} = ${[...body.matchAll(/(\w+) = \d+/g)].map(([, value]) => `'${value}'`).join(' | ')};`),
  ...[...messages].map(([name, body]) => `interface ${name} { ${fields(body).join(' ')} }`),
  'interface Routes {',
  ...routes.map(([, request, reply, verb, path]) => `'${verb.toUpperCase()} ${path}': [${request}, ${reply}];`),
  '}}',
];
writeFileSync(new URL('api.d.ts', import.meta.url), `${lines.join('\n')}\n`);
