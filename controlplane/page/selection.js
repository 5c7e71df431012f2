// The checkboxes of a list of containers, and the bar with the actions for the selected ones.

import { h, patch } from './dom.js';
import { mayOperate } from './live.js';
import { buttons } from './parts.js';

export class Selection {
  /** @type {Map<string, HTMLInputElement>} The checkbox of each container in sight. */
  boxes = new Map();
  root = Object.assign(document.createElement('div'), { className: 'selection' });

  /** Drops the containers that are no longer in sight, and returns the bar of actions. @param {string[]} shown */
  bar(shown) {
    const box = (/** @type {string} */ name) => this.boxes.get(name)
      ?? Object.assign(document.createElement('input'), { type: 'checkbox', ariaLabel: `Select ${name}`, onchange: () => this.draw() });
    this.boxes = new Map(mayOperate() && shown.length > 1 ? shown.map((name) => [name, box(name)]) : []);
    this.draw();
    return this.boxes.size > 0 && this.root;
  }

  draw() {
    const chosen = [...this.boxes].filter(([, box]) => box.checked).map(([name]) => name);
    const onchange = (/** @type {{target: HTMLInputElement}} */ { target }) => {
      for (const box of this.boxes.values()) box.checked = target.checked;
      this.draw();
    };
    const isAny = chosen.length > 0;
    // A list does not wait for the code of the dialogs.
    const each = (/** @type {import('./bulk.js').Action} */ action) => () => import('./bulk.js').then((it) => it.each(action, chosen));
    const backUp = () => import('./actions.js').then((it) => it.backUp('', chosen));
    patch(this.root, [h('label', {}, h('input', { type: 'checkbox', '.checked': chosen.length === this.boxes.size, onchange }), 'Select all on this page'),
      isAny && h('b', {}, `${chosen.length} selected`),
      buttons([['Start', isAny, each('start')], ['Stop', isAny, each('stop')], ['Restart', isAny, each('restart')], ['Back up', isAny, backUp],
        ['Delete', isAny, each('delete'), 'danger']])]);
  }
}
