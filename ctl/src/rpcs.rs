//! The unary methods of the public API, keyed by the type of their request: path, reply, and where the request has its
//! id. Of streaming methods it has the names alone.

use prost::Message;
use proto::v1;

/// A request with a single reply.
pub trait Ask: Clone + Message {
    /// Path of the method, as `/quorate.v1.NodeService/Drain`.
    const PATH: &'static str;
    type Reply: Message + Default;

    /// The field with the request id. `None` for requests that change nothing, and for batches, whose items have ids of
    /// their own.
    fn request_id(&mut self) -> Option<&mut String>;

    /// Asks for a refusal instead of old data while there is no majority, if this is a read.
    fn insist_on_majority(&mut self);
}

/// A request whose reply comes in pages.
pub trait AskPaged: Ask {
    fn page(&mut self) -> &mut Option<v1::PageRequest>;
    /// Token of the next page; empty on the last one.
    fn next_token(reply: &Self::Reply) -> &str;
    /// Adds the items of the next page.
    fn append(whole: &mut Self::Reply, page: Self::Reply);
}

macro_rules! rpcs {
    ($($service:ident {
        $($kind:ident $method:ident($request:ident) -> $reply:ident;)*
    })*) => {
        $($(impl Ask for v1::$request {
            const PATH: &'static str = concat!("/quorate.v1.", stringify!($service), "/", stringify!($method));
            type Reply = v1::$reply;

            fn request_id(&mut self) -> Option<&mut String> {
                rpcs!(@$kind self)
            }

            fn insist_on_majority(&mut self) {
                rpcs!(@insist $kind self);
            }
        })*)*
    };
    (@reads $request:ident) => { None };
    (@asks $request:ident) => { None };
    (@does $request:ident) => { Some(&mut $request.request_id) };
    (@insist reads $request:ident) => { $request.consistent = true };
    (@insist $kind:ident $request:ident) => {};
}

rpcs! {
    AccessService {
        asks WhoAmI(WhoAmIRequest) -> WhoAmIReply;
        does ReplaceToken(ReplaceTokenRequest) -> Change;
        reads ListAccounts(ListAccountsRequest) -> ListAccountsReply;
        does SetAccount(SetAccountRequest) -> SetAccountReply;
        does RemoveAccount(RemoveAccountRequest) -> Change;
        does CreateToken(CreateTokenRequest) -> CreateTokenReply;
        does RemoveToken(RemoveTokenRequest) -> Change;
        does CreateJoinToken(CreateJoinTokenRequest) -> CreateJoinTokenReply;
        reads ListJoinTokens(ListJoinTokensRequest) -> ListJoinTokensReply;
        does RemoveJoinToken(RemoveJoinTokenRequest) -> Change;
        asks Authorities(AuthoritiesRequest) -> AuthoritiesReply;
        does Secure(SecureRequest) -> SecureReply;
    }
    ClusterService {
        asks Status(StatusRequest) -> StatusReply;
        reads GetSettings(GetSettingsRequest) -> GetSettingsReply;
        does UpdateSettings(UpdateSettingsRequest) -> UpdateSettingsReply;
        does Init(InitRequest) -> InitReply;
        does AddMember(AddMemberRequest) -> AddMemberReply;
        does Enrol(EnrolRequest) -> EnrolReply;
        does RemoveMember(RemoveMemberRequest) -> Change;
        does TransferLeader(TransferLeaderRequest) -> TransferLeaderReply;
        asks Quorum(QuorumRequest) -> QuorumReply;
        asks Capacity(CapacityRequest) -> CapacityReply;
        does ReleaseBrake(ReleaseBrakeRequest) -> Change;
        does Rejoin(RejoinRequest) -> RejoinReply;
    }
    NodeService {
        does Join(JoinRequest) -> JoinReply;
        reads List(ListNodesRequest) -> ListNodesReply;
        reads Get(GetNodeRequest) -> GetNodeReply;
        does SetRole(SetNodeRoleRequest) -> Change;
        does Cordon(CordonRequest) -> Change;
        does Maintain(MaintainRequest) -> Change;
        does Uncordon(UncordonRequest) -> Change;
        does Drain(DrainRequest) -> Change;
        does ExpectReboot(ExpectRebootRequest) -> Change;
        asks Reboot(RebootRequest) -> Change;
        does Return(ReturnRequest) -> Change;
        does Leave(LeaveNodeRequest) -> Change;
        does ConfirmDown(ConfirmDownRequest) -> Change;
        does Remove(RemoveNodeRequest) -> Change;
    }
    TemplateService {
        does Register(RegisterTemplateRequest) -> Change;
        does Remove(RemoveTemplateRequest) -> Change;
        reads List(ListTemplatesRequest) -> ListTemplatesReply;
        asks Inventory(TemplateInventoryRequest) -> TemplateInventoryReply;
        does Discard(DiscardTemplateRequest) -> DiscardTemplateReply;
    }
    StorageService {
        does Register(RegisterStorageRequest) -> Change;
        does Remove(RemoveStorageRequest) -> Change;
        reads Get(GetStorageRequest) -> GetStorageReply;
        reads List(ListStoragesRequest) -> ListStoragesReply;
        asks Leftovers(LeftoversRequest) -> LeftoversReply;
        does Discard(DiscardRequest) -> DiscardReply;
    }
    NetworkService {
        does Register(RegisterNetworkRequest) -> Change;
        does Remove(RemoveNetworkRequest) -> Change;
        reads Get(GetNetworkRequest) -> GetNetworkReply;
        reads List(ListNetworksRequest) -> ListNetworksReply;
    }
    DiskService {
        does Create(CreateDiskRequest) -> Change;
        does Apply(ApplyDiskRequest) -> Change;
        does Remove(RemoveDiskRequest) -> Change;
        does Move(MoveDiskRequest) -> Change;
        does Free(FreeDiskRequest) -> Change;
        does Snapshot(SnapshotDiskRequest) -> Change;
        does Restore(RestoreDiskRequest) -> Change;
        does RemoveSnapshot(RemoveDiskSnapshotRequest) -> Change;
        reads Get(GetDiskRequest) -> GetDiskReply;
        reads List(ListDisksRequest) -> ListDisksReply;
    }
    BalanceService {
        does Create(CreateServiceRequest) -> Change;
        does Apply(ApplyServiceRequest) -> Change;
        does Remove(RemoveServiceRequest) -> Change;
        reads Get(GetServiceRequest) -> GetServiceReply;
        reads List(ListServicesRequest) -> ListServicesReply;
        does Join(JoinServiceRequest) -> Change;
        does Part(PartServiceRequest) -> Change;
        does Drain(DrainServiceMemberRequest) -> Change;
        does Resume(ResumeServiceMemberRequest) -> Change;
        does EndDrain(EndServiceDrainRequest) -> Change;
        asks Stats(ServiceStatsRequest) -> ServiceStatsReply;
    }
    ContainerService {
        does Create(CreateContainerRequest) -> CreateContainerReply;
        does Apply(ApplyContainerRequest) -> CreateContainerReply;
        asks BatchCreate(BatchCreateContainersRequest) -> BatchCreateContainersReply;
        reads List(ListContainersRequest) -> ListContainersReply;
        reads Get(GetContainerRequest) -> GetContainerReply;
        does Start(StartContainerRequest) -> Change;
        does Stop(StopContainerRequest) -> Change;
        does Restart(RestartContainerRequest) -> Change;
        does Move(MoveContainerRequest) -> Change;
        does Delete(DeleteContainerRequest) -> Change;
        reads Why(WhyRequest) -> WhyReply;
        asks Usage(UsageRequest) -> UsageReply;
        does Annotate(AnnotateContainerRequest) -> Change;
        does SetOnQuorumLoss(SetOnQuorumLossRequest) -> Change;
        does ResetBudget(ResetBudgetRequest) -> Change;
        does SetHealth(SetHealthRequest) -> Change;
        does SetResources(SetResourcesRequest) -> Change;
        does Hold(HoldContainerRequest) -> Change;
        does Unhold(UnholdContainerRequest) -> Change;
        does FailOver(FailOverContainerRequest) -> Change;
        does TakeSnapshot(TakeSnapshotRequest) -> Change;
        does RestoreSnapshot(RestoreSnapshotRequest) -> Change;
        does RemoveSnapshot(RemoveSnapshotRequest) -> Change;
        does CloneContainer(CloneContainerRequest) -> CreateContainerReply;
        does Export(ExportContainerRequest) -> Change;
        does Import(ImportContainerRequest) -> CreateContainerReply;
        asks BatchAnnotate(BatchAnnotateContainersRequest) -> BatchAnnotateContainersReply;
    }
    GroupService {
        does Add(AddGroupRequest) -> Change;
        does Apply(ApplyGroupRequest) -> Change;
        does Start(StartGroupRequest) -> Change;
        does Stop(StopGroupRequest) -> Change;
        does Move(MoveGroupRequest) -> Change;
        does Remove(RemoveGroupRequest) -> Change;
        reads List(ListGroupsRequest) -> ListGroupsReply;
        reads Get(GetGroupRequest) -> GetGroupReply;
    }
    ManifestService {
        asks Plan(PlanManifestRequest) -> PlanManifestReply;
    }
    PlanService {
        asks Foresee(ForeseeRequest) -> ForeseeReply;
        does CarryOut(CarryOutRequest) -> Change;
    }
    ValidationService {
        asks Validate(ValidateRequest) -> ValidateReply;
    }
    EventService {
        reads List(ListEventsRequest) -> ListEventsReply;
    }
}

/// Methods that stream; [`crate::client::Client`] calls them.
pub const WATCH: &str = "EventService.Watch";
pub const IMPORT: &str = "TemplateService.Import";
pub const VERIFY: &str = "TemplateService.Verify";
pub const SYNC: &str = "TemplateService.Sync";
pub const EXEC: &str = "ContainerService.Exec";
pub const LOGS: &str = "ContainerService.Logs";

macro_rules! paged {
    ($($request:ident: $items:ident;)*) => {
        $(impl AskPaged for v1::$request {
            fn page(&mut self) -> &mut Option<v1::PageRequest> {
                &mut self.page
            }

            fn next_token(reply: &Self::Reply) -> &str {
                reply.page.as_ref().map_or("", |page| &page.next_token)
            }

            fn append(whole: &mut Self::Reply, page: Self::Reply) {
                let items = std::mem::take(&mut whole.$items);
                *whole = page;
                let page = std::mem::replace(&mut whole.$items, items);
                whole.$items.extend(page);
            }
        })*
    };
}

paged! {
    ListNodesRequest: nodes;
    ListTemplatesRequest: templates;
    TemplateInventoryRequest: templates;
    ListStoragesRequest: storages;
    ListNetworksRequest: networks;
    ListServicesRequest: services;
    ListDisksRequest: disks;
    ListContainersRequest: containers;
    ListGroupsRequest: groups;
    ListEventsRequest: events;
}
