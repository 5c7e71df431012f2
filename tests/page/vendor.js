// Copies the published files of xterm.js and uPlot into the web UI, so that building Quorate needs no npm. To update one,
// run `npm install --save-exact --save-dev PACKAGE@VERSION`, then `node vendor.js`.

import { copyFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

export const VENDOR = new URL('../../controlplane/page/vendor/', import.meta.url);
export const PACKAGES = new URL('node_modules/', import.meta.url);

/** The source in `PACKAGES` of each file in `VENDOR`. */
export const SOURCES = {
  'addon-fit.LICENSE': '@xterm/addon-fit/LICENSE',
  'addon-fit.mjs': '@xterm/addon-fit/lib/addon-fit.mjs',
  'uplot.LICENSE': 'uplot/LICENSE',
  'uplot.css': 'uplot/dist/uPlot.min.css',
  'uplot.mjs': 'uplot/dist/uPlot.esm.js',
  'xterm.LICENSE': '@xterm/xterm/LICENSE',
  'xterm.css': '@xterm/xterm/css/xterm.css',
  'xterm.mjs': '@xterm/xterm/lib/xterm.mjs',
};

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  for (const [name, source] of Object.entries(SOURCES)) copyFileSync(new URL(source, PACKAGES), new URL(name, VENDOR));
}
