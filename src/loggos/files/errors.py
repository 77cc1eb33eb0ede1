"""The errors of the files service. They have the names of Hadoop's exceptions, by which clients tell them apart."""

from __future__ import annotations

from enum import Enum

from loggos.base.errors import ClientError

_FS, _HDFS = "org.apache.hadoop.fs", "org.apache.hadoop.hdfs.protocol"


class ErrorKind(Enum):
    """The type of an error, as a Java class name. Hadoop's client raises RemoteException for a class that it does not know."""

    IO = "java.io.IOException"
    NOT_FOUND = "java.io.FileNotFoundException"
    ARGUMENT = "java.lang.IllegalArgumentException"
    UNSUPPORTED = "java.lang.UnsupportedOperationException"
    SECURITY = "java.lang.SecurityException"
    HADOOP_ARGUMENT = "org.apache.hadoop.HadoopIllegalArgumentException"
    ACCESS_DENIED = "org.apache.hadoop.security.AccessControlException"
    AUTHENTICATION = "org.apache.hadoop.security.authentication.client.AuthenticationException"
    INVALID_TOKEN = "org.apache.hadoop.security.token.SecretManager$InvalidToken"
    IMPERSONATION = "org.apache.hadoop.security.authorize.AuthorizationException"
    RETRY = "org.apache.hadoop.ipc.RetriableException"  # Nothing was changed.
    BLOCK_MISSING = "org.apache.hadoop.hdfs.BlockMissingException"
    EXISTS = f"{_FS}.FileAlreadyExistsException"
    PATH = f"{_FS}.InvalidPathException"
    PARENT_NOT_DIRECTORY = f"{_FS}.ParentNotDirectoryException"
    NOT_DIRECTORY = f"{_FS}.PathIsNotDirectoryException"
    NOT_EMPTY = f"{_FS}.PathIsNotEmptyDirectoryException"
    ACL = f"{_HDFS}.AclException"
    BEING_WRITTEN = f"{_HDFS}.AlreadyBeingCreatedException"
    NAME_QUOTA = f"{_HDFS}.NSQuotaExceededException"
    SPACE_QUOTA = f"{_HDFS}.DSQuotaExceededException"
    LONG_NAME = f"{_HDFS}.FSLimitException$PathComponentTooLongException"
    DIRECTORY_FULL = f"{_HDFS}.FSLimitException$MaxDirectoryItemsExceededException"
    SNAPSHOT = f"{_HDFS}.SnapshotException"
    READ_ONLY = f"{_HDFS}.SnapshotAccessControlException"
    NO_XATTR = f"{_HDFS}.XAttrNotFoundException"
    LOCK_LOST = "loggos.LockLostException"
    UNKNOWN = "loggos.OutcomeUnknownException"  # The change may have been applied.
    # Only operations on objects raise the following, which have the names of S3's error codes.
    NO_BUCKET = "s3.NoSuchBucket"
    NO_KEY = "s3.NoSuchKey"
    NO_UPLOAD = "s3.NoSuchUpload"
    PRECONDITION = "s3.PreconditionFailed"
    BUCKET_EXISTS = "s3.BucketAlreadyExists"
    BUCKET_OWNED = "s3.BucketAlreadyOwnedByYou"
    BUCKET_NAME = "s3.InvalidBucketName"
    LONG_KEY = "s3.KeyTooLongError"
    LARGE_METADATA = "s3.MetadataTooLarge"
    INVALID_PART = "s3.InvalidPart"
    PART_ORDER = "s3.InvalidPartOrder"
    SMALL_PART = "s3.EntityTooSmall"
    TOO_LARGE = "s3.EntityTooLarge"

    @property
    def class_name(self) -> str:
        """The Java class name without its package."""
        return self.value.replace("$", ".").rpartition(".")[2]


class FilesError(ClientError):
    """A rejected file system request.

    Nothing was changed, unless `kind` is UNKNOWN, in which case the change may still be applied.
    """

    def __init__(self, kind: ErrorKind, reason: str) -> None:
        super().__init__(reason)
        self.kind = kind
        self.reason = reason


def file_not_found(path: str) -> FilesError:
    """Return Hadoop's error for a path that does not exist."""
    return FilesError(ErrorKind.NOT_FOUND, f"File does not exist: {path}")
