"""Backups of a data directory and its broker's logs. See docs/operate/backup-and-upgrade.md."""

from activebroker.backup.creation import create_backup
from activebroker.backup.manifest import Manifest, verify_backup
from activebroker.backup.restoration import Restored, restore_backup

__all__ = ["Manifest", "Restored", "create_backup", "restore_backup", "verify_backup"]
