// The form that adds a network.

import { all, call } from './api.js';
import { faultsOf, reported } from './findings.js';
import { form, listOf, readValues } from './form.js';

export const addNetwork = () => form('Add the network', async () => ({
  meaning: 'A network gives each container an address that follows it from node to node.',
  values: { name: 'lan', source: 'dhcp', isDefault: !(await all('networks')).some((it) => it.isDefault) },
  fields: ({ source }) => [
    { key: 'name', label: 'Name', isRequired: true },
    { key: 'bridge', label: 'Bridge', isRequired: true, hint: 'a bridge that every node has, such as br0; `quoratectl node bridge` creates one on a node' },
    { key: 'vlan', label: 'VLAN tag', hint: 'empty for none' },
    { key: 'source', label: 'Addresses', options: { dhcp: 'from the site\'s DHCP server', pool: 'from a pool that the cluster manages' } },
    ...source === 'dhcp' ? [] : [
      { key: 'subnet', label: 'Subnet', isRequired: true, hint: 'such as 192.168.1.0/24' },
      { key: 'pool', label: 'Pool', isRequired: true, hint: 'addresses that nothing else uses, such as 192.168.1.100-192.168.1.199' },
      { key: 'gateway', label: 'Gateway' },
      { key: 'nameServers', label: 'DNS servers', hint: 'empty for those of the node' }],
    { key: 'isDefault', label: 'Connect new containers to it', type: 'checkbox' },
  ],
  async submit({ name, bridge, vlan, source, subnet, pool, gateway, nameServers, isDefault }, job) {
    const own = source === 'pool' ? { subnet, pool, gateway, nameServers: listOf(nameServers) } : { dhcp: true };
    const { networks: [network] } = await readValues({ networks: [{ name, bridge, vlan, ...own }] });
    if (network.dhcp) {
      job.say('Asking the DHCP server…');
      const { network: offered } = await call('GET /v1/networks:discover', { bridge, vlan: network.vlan }, 60_000);
      Object.assign(network, { subnet: offered?.subnet, gateway: offered?.gateway, nameServers: offered?.nameServers, searchDomain: offered?.searchDomain });
    }
    await call('PUT /v1/networks/{network.name}', { requestId: job.id(), network });
    const findings = await reported(async () => (await call('GET /v1/networks/{network}', { network: name })).network?.findings, job);
    // As the default, a network that no node has would keep every new container from starting.
    const isUsable = !findings.length || findings.some((it) => !it.fault);
    if (isDefault && isUsable) await call('POST /v1/networks:setDefault', { requestId: job.id('default'), network: name });
    return faultsOf('networks', name, findings);
  },
}));
