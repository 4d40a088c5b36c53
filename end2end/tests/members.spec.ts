// Adding, replacing and removing members from the page.
import { ADMIN } from '../fixtures/admin.ts';
import { expect, test } from '../fixtures/test.ts';

test('a node can be added and removed from the page', { tag: '@more' }, async ({ cluster, dashboard }) => {
  await cluster.startNodes();
  await dashboard.open();
  await expect(dashboard.headline).toContainText('3 of 3 alive');
  await dashboard.openMembers();
  await dashboard.addMember('n4');
  await expect(dashboard.addMemberForm.getByRole('status')).toContainText('Waiting for n4 to join');

  const n4 = cluster.startExtraNode();
  await dashboard.expectStanding('n4', 'follower');
  await expect(dashboard.headline).toContainText('4 of 4 alive');
  await expect(dashboard.addMemberForm.getByRole('button', { name: 'Add' })).toBeVisible();

  await dashboard.removeMember('n4');
  await expect(dashboard.headline).toContainText('3 of 3 alive');
  n4.kill('SIGKILL');
  await expect(dashboard.row('n4')).toHaveCount(0);
});

test('a node can take the place of a dead member', async ({ cluster, dashboard }) => {
  const leader = await cluster.startNodes();
  const dead = cluster.ids.find((id) => id !== leader)!;
  await dashboard.open();
  await dashboard.act(dead, 'kill');
  await expect(dashboard.headline).toContainText('2 of 3 alive');
  cluster.startExtraNode();
  await dashboard.openMembers();
  await dashboard.addMember('n4', dead);
  await dashboard.expectStanding('n4', 'follower');
  await expect(dashboard.headline).toContainText('3 of 3 alive');
});

test('a request for a node that never starts can be cancelled', async ({ cluster, dashboard }) => {
  await cluster.startNodes();
  await dashboard.open();
  await dashboard.openMembers();
  await dashboard.addMember('n44');
  const change = async () => {
    const answer = await fetch(`http://127.0.0.1:${cluster.port('n1') + ADMIN}/members`);
    return ((await answer.json()) as { change: string | null }).change;
  };
  await expect.poll(change).toBe('adding n44');
  await dashboard.addMemberForm.getByRole('button', { name: 'cancel' }).click();
  await expect.poll(change).toBeNull();
  await expect(dashboard.addMemberForm.getByRole('button', { name: 'Add' })).toBeVisible();
});
