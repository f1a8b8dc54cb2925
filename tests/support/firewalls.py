"""Close a host of the rig with a firewall that has the lines of the manual, and no others."""

import re
import shutil
from ipaddress import IPv4Network
from pathlib import Path

import meshswarm
from tools.rig.rig import Rig

MANUAL = Path(meshswarm.__file__).parent / "docs" / "hosts.md"

_UFW = """
own=$(mktemp -d -p "$1"); cp -a /etc/ufw/. "$own"; mount --bind "$own" /etc/ufw
mount -t tmpfs tmpfs /run
sed s/^IPV6=yes/IPV6=no/ /etc/default/ufw > /run/default; mount --bind /run/default /etc/default/ufw
ufw logging off
{}
ufw --force enable
ip6tables -w -P INPUT ACCEPT; ip6tables -w -P OUTPUT ACCEPT
"""
"""The hosts share their files, so each gets a copy of ufw's. Its rules for IPv6 need modules
that small kernels lack. Without them ufw blocks all IPv6, so that is opened again."""

_LIKE_UFW = """
iptables -w -A INPUT -i lo -j ACCEPT
iptables -w -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
{}
iptables -w -P INPUT DROP
"""

LIKE_ORACLE = """
iptables -w -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
iptables -w -A INPUT -p icmp -j ACCEPT
iptables -w -A INPUT -i lo -j ACCEPT
iptables -w -A INPUT -p tcp --dport 22 -j ACCEPT
iptables -w -A INPUT -j REJECT --reject-with icmp-host-prohibited
iptables -w -A FORWARD -j REJECT --reject-with icmp-host-prohibited
"""
"""The rules with which the Ubuntu images of Oracle Cloud start."""

_NFTABLES = """table inet filter {{
chain input {{
type filter hook input priority 0; policy drop;
iifname lo accept
ct state established,related accept
{}
}}
}}
"""


def manual_lines(address: str, first_words: str) -> str:
    """Return the manual's block that begins with these words, for the subnet of the address."""
    (block,) = re.findall(rf"^```\n({first_words} .*?)^```", MANUAL.read_text(), re.M | re.S)
    return block.replace("10.0.0.0/24", str(IPv4Network((address, 24), strict=False)))


def close_with_ufw(rig: Rig, host: str) -> None:
    """Enable ufw, which `test --hosts` has. Without it, load the same rules with iptables."""
    lines = manual_lines(rig.address(host), "ufw allow")
    if shutil.which("ufw"):
        script = _UFW.format(lines)
        rig.run(host, "unshare", "--mount", "sh", "-ec", script, "sh", str(rig.scratch))
    else:
        allow = r"ufw allow from (\S+) to any port (\S+) proto (\w+)"
        rules = re.sub(allow, r"iptables -w -A INPUT -s \1 -p \3 --dport \2 -j ACCEPT", lines)
        portless = r"ufw allow from (\S+) to any proto vrrp"
        rules = re.sub(portless, r"iptables -w -A INPUT -s \1 -p 112 -j ACCEPT", rules)
        rig.run(host, "sh", "-ec", _LIKE_UFW.format(rules))


def close_with_nftables(rig: Rig, host: str) -> None:
    """Load a table of the operator's own."""
    rig.run(host, "nft", _NFTABLES.format(manual_lines(rig.address(host), "ip saddr")))
