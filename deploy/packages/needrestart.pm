# Tells needrestart which processes belong to containers. It would take their services for those of the node, and restart
# the node's service of the same name. needrestart loads every module in NeedRestart/CONT.
package NeedRestart::CONT::quorate;

use strict;
use warnings;

use parent 'NeedRestart::CONT';
use NeedRestart ':cont';

needrestart_cont_register(__PACKAGE__) if $< == 0;

# Whether the text of /proc/PID/cgroup names a cgroup below the default root of an agent or of a practice cluster.
sub is_in_container {
    my ($cgroups) = @_;
    return $cgroups =~ m{^0::.*/quorate-(?:dev-)?[0-9a-f]{8,16}/}m ? 1 : 0;
}

sub check {
    my (undef, $pid) = @_;
    open(my $file, '<', "/proc/$pid/cgroup") or return 0;
    return is_in_container(join '', <$file>);
}

1;
