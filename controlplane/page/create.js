// The form for a new container.

import { all, call } from './api.js';
import { form, moveRefusal, readValues } from './form.js';
import { address } from './parts.js';
import { catalogue, fetchTemplate, storageNames } from './templates.js';

/** @param {Api.Template} it */
export const isSystem = (it) => it.kind === 'TEMPLATE_KIND_OS' && it.name !== 'empty';

export const create = () => form('Create the container', async (changed) => {
  const [storages, registered, networks] = await Promise.all([storageNames(), all('templates'), all('networks')]);
  const templates = registered.filter(isSystem).map((it) => it.name);
  const usable = networks.filter((it) => it.role !== 'NETWORK_ROLE_PRIVATE').toSorted((one, other) => Number(other.isDefault) - Number(one.isDefault));
  const values = { template: templates.length === 1 ? templates[0] : '', storage: storages[0], network: usable[0]?.name };
  catalogue(changed, templates);
  return {
    values,
    fields: () => [
      { key: 'name', label: 'Name', isRequired: true },
      { key: 'template', label: 'Template', suggestions: templates, isRequired: true, hint: 'a template, or a name in the catalogue such as debian/13' },
      { key: 'memory', label: 'Memory', hint: 'such as 2GiB; empty for the default' },
      { key: 'cpu', label: 'CPU cores', hint: 'such as 1.5; empty for the default' },
      { key: 'disk', label: 'Disk size', hint: 'such as 20GiB; empty for the default' },
      { key: 'network', label: 'Network', options: Object.fromEntries([...usable.map(({ name }) => [name, name]), ['', 'none']]) },
      { key: 'storage', label: 'Storage', options: storages },
      { key: 'sshKeys', label: 'SSH key', hint: 'a public key for root; optional' },
      { key: 'protected', label: 'Protect it against deletion', type: 'checkbox' },
    ],
    async submit({ network, sshKeys, ...given }, job) {
      const { containers: [spec] } = await readValues({ containers: [{ ...given, networks: network ? [{ network }] : [], sshKeys: sshKeys ? [sshKeys] : [] }] });
      if (spec.template.includes('/')) await fetchTemplate(spec.template, spec.storage, job).catch(moveRefusal('template', 'alias', 'source', ''));
      await call('POST /v1/containers', { requestId: job.id(), spec, desired: 'DESIRED_STATE_RUNNING' }, 20_000);
      job.go(address('containers', spec.name));
    },
  };
});
